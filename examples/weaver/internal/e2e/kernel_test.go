package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestKernelDemo runs the demo command with the datapath in the kernel.
func TestKernelDemo(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	for name, tt := range map[string]struct{ args, overlay string }{
		"old wire":                {"--overlay fastdp", "fastdp"},
		"old wire, in the clear":  {"--overlay fastdp --password=", "fastdp"},
		"containers at datapaths": {"--mode fastdp --hosts 3", "fastdp2"},
		"whatever is best":        {"", "fastdp2"},
	} {
		t.Run(name, func(t *testing.T) {
			all := append([]string{"demo", "--json", "--seconds", "1", "--timeout", "10m"}, strings.Fields(tt.args)...)
			stdout, stderr, code := run(t, exec.CommandContext(t.Context(), weaverPath(t), all...))
			require.Zero(t, code, stderr)
			var r demo.Report
			require.NoError(t, json.Unmarshal([]byte(stdout), &r))
			require.True(t, r.OK)
			require.Equal(t, !strings.Contains(tt.args, "--password="), r.Encrypted)
			require.Equal(t, tt.overlay, r.Overlay)
		})
	}
}

// TestKernelKilledDaemon kills a daemon and restarts it. Meanwhile the kernels must continue to forward and encrypt, without
// losing a ping.
func TestKernelKilledDaemon(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	for _, mode := range []string{"bridged_fastdp", "fastdp"} {
		t.Run(mode, func(t *testing.T) {
			// Without a second overlay, a late probe cannot move the frames out of the kernel.
			ctx, c := newCluster(t, "tell nobody", "--mode", mode, "--overlays", "fastdp2")
			for _, h := range c.Hosts {
				require.NoError(t, h.Launch(ctx))
			}
			for _, h := range c.Hosts {
				require.NoError(t, h.Attach(ctx))
			}
			a, b := c.Hosts[0], c.Hosts[1]
			require.NoError(t, a.Reach(ctx, b.Address.Addr()))
			inKernel := func() {
				t.Helper()
				waitFor(t, func() bool { return carrier(ctx, a) == "fastdp2" && carrier(ctx, b) == "fastdp2" })
			}
			inKernel()
			s := labtest.NewStream(t, a.Container, b.Container, b.Address.Addr())
			pings := newSteadyTraffic(t)
			require.NoError(t, pings.Ping("to host b", a.Container, b.Address.Addr(), nil))
			takeReport(t, pings, 0) // the first frames pass through user space

			for _, victim := range []*demo.Host{a, b, a} {
				require.NoError(t, victim.Kill())
				s.GoOn() // no daemon is running
				require.NoError(t, victim.Launch(ctx))
				s.GoOn()
				inKernel()
				s.GoOn()

				result := takeReport(t, pings, 10*time.Second)[0]
				require.True(t, result.Flawless(), result)
			}
		})
	}
}

// TestKernelStoppedDaemon stops a daemon without attached containers and without an address of the host. It must leave nothing in the
// kernel, including encryption state.
func TestKernelStoppedDaemon(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	for _, mode := range []string{"bridged_fastdp", "fastdp"} {
		t.Run(mode, func(t *testing.T) {
			ctx, c := newCluster(t, "tell nobody", "--mode", mode, "--expose=false")
			a := c.Hosts[0]
			before := inKernel(t, a)
			for _, h := range c.Hosts {
				require.NoError(t, h.Launch(ctx))
			}
			require.NoError(t, a.Attach(ctx))
			waitFor(t, func() bool { return carrier(ctx, a) == "fastdp2" })
			require.NotEqual(t, before, inKernel(t, a))
			text, err := a.Client.StatusText(ctx, "")
			require.NoError(t, err)
			require.Contains(t, text, "Encryption: 1 tunnels")
			require.NoError(t, a.Kill()) // the next daemon tidies up after this one, too
			require.NoError(t, a.Launch(ctx))
			require.NoError(t, a.Client.Detach(ctx, api.DetachRequest{ID: a.Container.Name()}))
			require.NoError(t, a.Stop())
			require.Equal(t, before, inKernel(t, a))

			require.NoError(t, a.Launch(ctx))
			require.NoError(t, a.Attach(ctx))
			waitFor(t, func() bool { return carrier(ctx, a) == "fastdp2" })
			reset := func() error { return daemon.Reset(daemon.Config{DBPrefix: a.DBPrefix()}) }
			require.ErrorContains(t, a.Do(reset), "in use")
			require.NoError(t, a.Kill())
			require.NotEqual(t, before, inKernel(t, a))
			require.NoError(t, a.Do(reset))
			require.Equal(t, before, inKernel(t, a))
		})
	}
}

// TestKernelPasswordRemoved restarts daemons without their password. The encryption state of the previous run must not block
// unencrypted tunnels.
func TestKernelPasswordRemoved(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	ctx, c := newCluster(t, "", "--overlays", "fastdp2")
	for _, h := range c.Hosts {
		require.NoError(t, h.Do(func() error {
			kernel, err := ipsec.OpenKernel()
			if err != nil {
				return err
			}
			p, err := ipsec.New(ipsec.Config{Kernel: kernel})
			if err != nil {
				return err
			}
			return errors.Join(p.Guard(6784), kernel.Close())
		}))
		require.NoError(t, h.Launch(ctx))
	}
	for _, h := range c.Hosts {
		require.NoError(t, h.Attach(ctx))
	}
	require.NoError(t, c.Hosts[0].Reach(ctx, c.Hosts[1].Address.Addr()))
}

// newCluster returns two hosts without daemons. They are closed at the end of the test, as is the context.
func newCluster(t *testing.T, password string, flags ...string) (context.Context, *demo.Cluster) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	c, err := demo.NewCluster(demo.ClusterConfig{Hosts: 2, Password: password, Daemon: weaverPath(t), Flags: flags})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return ctx, c
}

// inKernel lists the network devices, IPsec policies and security associations of a host.
func inKernel(t *testing.T, h *demo.Host) (all []string) {
	require.NoError(t, h.Do(func() error {
		links, err := netlink.LinkList()
		if err != nil {
			return err
		}
		for _, l := range links {
			all = append(all, l.Attrs().Name)
		}
		policies, err := netlink.XfrmPolicyList(netlink.FAMILY_ALL)
		if err != nil {
			return err
		}
		for _, p := range policies {
			all = append(all, p.String())
		}
		states, err := netlink.XfrmStateList(netlink.FAMILY_ALL)
		for _, s := range states {
			all = append(all, fmt.Sprintf("%s to %s", s.Src, s.Dst))
		}
		return err
	}))
	return all
}

// carrier returns the overlay of a host's established and encrypted connection, "" if there is none.
func carrier(ctx context.Context, h *demo.Host) string {
	r, err := h.Client.Report(ctx)
	if err != nil || len(r.Router.Connections) != 1 {
		return ""
	}
	c := r.Router.Connections[0]
	if !c.Encrypted || c.State != "established" {
		return ""
	}
	return c.Link.Overlay
}

// TestKernelNameStays checks that restarted daemons without configured names keep their names, although their devices have other
// addresses.
func TestKernelNameStays(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	for _, mode := range []string{"bridged_fastdp", "fastdp"} {
		t.Run(mode, func(t *testing.T) { requireNameStays(t, newHost(t), mode) })
	}
}
