package e2e

import (
	"net/netip"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/weavetest"
)

// downgrade runs the command downgrade on a host, with a data file of the test, and returns its output.
func (h *host) downgrade() (printed, file string) {
	h.t.Helper()
	file = filepath.Join(h.dir, "weave", "weavedata.db")
	out, err := h.downgradeCommand("--export", file).CombinedOutput()
	require.NoError(h.t, err, string(out))
	return string(out), file
}

func (h *host) downgradeCommand(flags ...string) *lab.Cmd {
	args := append([]string{"downgrade", "--db-prefix", filepath.Join(h.dir, "db-"), "--http-addr", h.socket()}, flags...)
	return h.Command(h.t.Context(), weaverPath(h.t), args...)
}

// TestDowngrade checks that the command writes a data file with the current ring and addresses. When repeated, it must not
// replace later changes by Weave Net. A restarted daemon must import them: here a container got the address that the host had, and
// another one has moved.
func TestDowngrade(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	out, err := h.downgradeCommand().CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "no daemon has run on this host")
	daemon := h.start("--mode", "bridge", "--ipalloc-init", "consensus=1")
	self := h.report().Router.Name
	c := h.container("c1")
	h.occupy(c)
	held := h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"}).Addresses[0]
	require.Equal(t, "10.32.0.2/12\n", h.inside("expose"))
	out, err = h.downgradeCommand().CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "another daemon is running")
	end(t, daemon, syscall.SIGTERM)

	printed, file := h.downgrade()
	require.Contains(t, printed, "WEAVE_NO_FASTDP=1 weave launch --name "+self.String()+" --ipalloc-range 10.32.0.0/12 PEER...")
	f, err := weavetest.ReadDataFile(file)
	require.NoError(t, err)
	require.EqualValues(t, self, f.Peer)
	require.Equal(t, []weavetest.CIDR{{Addr: weavetest.Number(held.Addr()), PrefixLen: 12}}, f.Owned["c1"].Cidrs)
	require.Subset(t, h.devices(), []string{"weave", "vethwe-bridge", "vethwe-pcap"})
	require.Equal(t, []netip.Prefix{held}, addresses(t, c, "ethwe"))

	const other = "0123456789ab"
	at(t, h, "weave", removeAddresses)
	delete(f.Owned, "weave:expose")
	at(t, c, "ethwe", removeAddresses)
	moved := netip.MustParsePrefix("10.32.0.3/12")
	require.NoError(t, c.Do(func() error { _, err := device.AddAddress("ethwe", moved); return err }))
	f.Owned["c1"] = weavetest.Owned{Cidrs: []weavetest.CIDR{{Addr: weavetest.Number(moved.Addr()), PrefixLen: 12}}}
	f.Owned[other] = weavetest.Owned{Cidrs: []weavetest.CIDR{{Addr: weavetest.Number(held.Addr()) + 1, PrefixLen: 12}}}
	require.NoError(t, weavetest.WriteDataFile(file, f))
	again, _ := h.downgrade()
	require.Contains(t, again, "Addresses in use: 2.")
	daemon = h.start("--mode", "bridge", "--import", file)
	require.Equal(t, self, h.report().Router.Name)
	require.Equal(t, 2, h.report().IPAM.ActiveIPs)
	require.Empty(t, addresses(t, h, "weave"))
	require.Equal(t, []netip.Prefix{moved}, h.report().Attachments[0].Addresses)
	end(t, daemon, syscall.SIGTERM)
}

// TestKernelDowngrade checks that the command removes flows that Weave Net cannot parse, and encryption that would block its
// tunnels.
func TestKernelDowngrade(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	for mode, datapath := range map[string]string{"bridged_fastdp": "datapath", "fastdp": "weave"} {
		t.Run(mode, func(t *testing.T) {
			ctx, c := newCluster(t, "tell nobody", "--mode", mode)
			for _, h := range c.Hosts {
				require.NoError(t, h.Launch(ctx))
			}
			for _, h := range c.Hosts {
				require.NoError(t, h.Attach(ctx))
			}
			a, b := c.Hosts[0], c.Hosts[1]
			waitFor(t, func() bool { return carrier(ctx, a) == "fastdp2" })
			require.NoError(t, a.Reach(ctx, b.Address.Addr()))
			require.NoError(t, a.Stop())
			require.Error(t, a.Do(func() error { return weavetest.CheckDatapath(datapath) }), "a plain stop keeps what forwards")
			for range 2 {
				require.NoError(t, a.Do(func() error {
					d, err := daemon.Downgrade(daemon.Config{DBPrefix: a.DBPrefix()}, filepath.Join(t.TempDir(), "weavedata.db"))
					require.NoError(t, err)
					require.Equal(t, mode, string(d.Mode))
					policies, err := netlink.XfrmPolicyList(netlink.FAMILY_ALL)
					require.NoError(t, err)
					require.Empty(t, policies)
					return weavetest.CheckDatapath(datapath)
				}))
			}
		})
	}
}
