package e2e

import (
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
)

// TestAdopt checks that a container of Weave Net becomes an attachment, also if the data file of Weave Net is lost. Attaching it
// again changes nothing, and detaching it releases its names and addresses.
func TestAdopt(t *testing.T) {
	t.Parallel()
	for name, withFile := range map[string]bool{"with data file": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			h := newWeaveCluster(t, 1)[0]
			flags := []string{"--ipalloc-init", "consensus=1"}
			if withFile {
				flags = append(flags, "--import", h.file)
			} else {
				require.NoError(t, os.Remove(h.file))
			}
			foreign := h.host.container("foreign")
			h.occupy(foreign)
			require.NoError(t, h.Do(func() error {
				_, err := device.Attach(t.Context(), device.Attachment{
					Bridge: "weave", NetNS: foreign.Path(), HostName: "lxc1", Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.2/12")},
				})
				return err
			}))
			h.start(flags...)
			r := h.report()
			require.Len(t, r.Attachments, 1)
			got := r.Attachments[0]
			require.Equal(t, []netip.Prefix{h.addr}, got.Addresses)
			if withFile {
				require.Equal(t, h.owner(), got.ID)
			}
			waitFor(t, func() bool { return mtu(t, h.container, "ethwe") == 65521 && mtu(t, h, "weave") == 65521 })

			fresh := h.host.container("fresh")
			got = h.attach(api.AttachRequest{NetNS: fresh.Path(), ID: "fresh"})
			require.Equal(t, netip.MustParsePrefix("10.32.0.3/12"), got.Addresses[0])
			requireReach(t, fresh, h.container, h.addr.Addr())
			again := h.attach(api.AttachRequest{NetNS: h.container.Path(), Names: []string{"a"}})
			require.Equal(t, r.Attachments[0].ID, again.ID)
			require.Equal(t, []netip.Prefix{h.addr}, again.Addresses)
			require.Equal(t, []netip.Prefix{h.addr}, addresses(t, h.container, "ethwe"))
			require.Equal(t, 3, h.report().IPAM.ActiveIPs)

			require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{NetNS: h.container.Path()}))
			require.Equal(t, []string{"lo"}, interfaces(t, h.container))
			require.Equal(t, 2, h.report().IPAM.ActiveIPs)
		})
	}
}

// TestWeaveNetFirewall checks that an address exposed by Weave Net stays, that its firewall rules are removed, and that those of
// its policy controller stay, with a warning.
func TestWeaveNetFirewall(t *testing.T) {
	t.Parallel()
	h := newWeaveCluster(t, 1)[0]
	exposed := netip.MustParsePrefix("10.32.0.9/12")
	table := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "nat"}
	var conn *nftables.Conn
	require.NoError(t, h.Do(func() (err error) {
		if _, err := device.AddAddress("weave", exposed); err != nil {
			return err
		}
		conn, err = nftables.New(nftables.AsLasting())
		return err
	}))
	defer func() { require.NoError(t, conn.CloseLasting()) }()
	chains := func() (names []string) {
		list, err := conn.ListChainsOfTableFamily(nftables.TableFamilyIPv4)
		require.NoError(t, err)
		for _, c := range list {
			names = append(names, c.Name)
		}
		return names
	}
	conn.AddTable(table)
	conn.AddChain(&nftables.Chain{Name: "WEAVE", Table: table})
	conn.AddChain(&nftables.Chain{Name: "WEAVE-NPC", Table: table})
	require.NoError(t, conn.Flush())
	for range 2 { // it stays after a restart too
		daemon := h.start("--import", h.file)
		r := h.report().Bridge // it answers when all is configured
		require.Equal(t, []string{"WEAVE-NPC"}, slices.DeleteFunc(chains(), func(name string) bool { return !strings.HasPrefix(name, "WEAVE") }))
		require.Equal(t, []netip.Prefix{exposed}, r.Addresses)
		require.Equal(t, []netip.Prefix{exposed.Masked()}, r.Firewall.Exposed)
		require.Contains(t, get(t, h.socket(), "/status"), "WEAVE-NPC")
		end(t, daemon, syscall.SIGTERM)
	}
}
