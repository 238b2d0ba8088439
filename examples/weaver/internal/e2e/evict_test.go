package e2e

import (
	"context"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// randomPassword is for tests that expect no warning.
const randomPassword = "k8Tz0qLw5RbN3vXe7HcJ1mYd"

// requireSeparated waits until b's container no longer reaches a's. The tunnels of a peer that was lost by
// accident would work for a minute, so the test must give up well before that.
func requireSeparated(t *testing.T, a, b *member) {
	t.Helper()
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		return reach(ctx, b.container, a.container, a.addr.Addr()) != nil
	}, 30*time.Second, 50*time.Millisecond)
}

func TestKernelRevokedHostLosesTunnel(t *testing.T) {
	if labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		testRevokedHostLosesTunnel(t, "--mode=bridged_fastdp")
	}
}

func TestKernelRevokedHostLosesVXLAN(t *testing.T) {
	if labtest.RequireKernel(t, lab.ESP, lab.NFTables) {
		testRevokedHostLosesTunnel(t, vxlanMode)
	}
}

func testRevokedHostLosesTunnel(t *testing.T, mode string) {
	keyFile := filepath.Join(t.TempDir(), "operator.pem")
	public, stderr, code := run(t, exec.Command(weaverPath(t), "operator-key", keyFile))
	require.Zero(t, code, stderr)
	flags := mode + " " + onlyTunnels + " --password=" + randomPassword + " --operator-key=" + public
	members := tunnelHosts(t, "10.99.0.%d", flags, flags)
	a, b := members[0], members[1]
	waitFor(t, func() bool { return reach(t.Context(), b.container, a.container, a.addr.Addr()) == nil })
	a.printed("peers", "revoke", "02::2", "--key-file", keyFile, "--keep-password")
	requireSeparated(t, a, b)
	waitFor(t, func() bool { return len(a.report().Router.Connections) == 0 })
	require.Eventually(t, func() bool {
		var keys []netlink.XfrmState
		err := a.Do(func() (err error) { keys, err = netlink.XfrmStateList(netlink.FAMILY_ALL); return err })
		return err == nil && len(keys) == 0
	}, 30*time.Second, 50*time.Millisecond)
}

// TestReusedAddressAndForgottenHost shares one cluster between two kinds of removal.
func TestReusedAddressAndForgottenHost(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	const flags = vxlanMode + " " + onlyTunnels + " --no-discovery"
	members := tunnelHosts(t, "10.99.0.%d", flags, flags)
	a, b := members[0], members[1]
	awaitOverlay(t, "fastdp2", a, b)

	reuseAddress := func(container string) {
		b.printed("detach", "--id", "c")
		b.container = b.host.container(container)
		b.attach(api.AttachRequest{NetNS: b.container.Path(), ID: "c", Addresses: []netip.Prefix{b.addr}})
	}

	// Host a must have seen the previous owner, but the first container may have announced itself before the link was up.
	reuseAddress("predecessor")
	requireReach(t, b.container, a.container, a.addr.Addr())

	client, server := a.addr.Addr().AsSlice(), b.addr.Addr().AsSlice()
	for _, m := range members {
		require.NoError(t, m.Do(func() error {
			return netlink.ConntrackCreate(netlink.ConntrackTable, netlink.FAMILY_V4, &netlink.ConntrackFlow{
				FamilyType: netlink.FAMILY_V4, TimeOut: 3600,
				Forward: netlink.IPTuple{Protocol: 17, SrcIP: client, DstIP: server, SrcPort: 4000, DstPort: 53},
				Reverse: netlink.IPTuple{Protocol: 17, SrcIP: server, DstIP: client, SrcPort: 53, DstPort: 4000},
			})
		}))
	}

	reuseAddress("successor")
	for _, m := range members {
		waitFor(t, func() bool {
			var flows []*netlink.ConntrackFlow
			require.NoError(t, m.Do(func() (err error) {
				flows, err = netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_V4)
				return err
			}))
			return !slices.ContainsFunc(flows, func(f *netlink.ConntrackFlow) bool { return f.Forward.DstPort == 53 })
		})
	}

	stream := labtest.NewStream(t, a.container, b.container, b.addr.Addr()) // a's neighbour entry has followed
	awaitOffloads(t, a, b)
	b.printed("forget", "10.99.0.1:6783")
	stream.GoOn()
	b.run(weaverPath(t))
	requireSeparated(t, a, b)
}
