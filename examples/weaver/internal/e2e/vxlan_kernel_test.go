package e2e

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// testPasswordAdded restarts one daemon with a password. Its kernel must stop sending unencrypted
// frames at once, although the other kernel would still accept them.
func testPasswordAdded(t *testing.T, mode, carrier string) (a, b *member) {
	m := tunnelHosts(t, "10.99.0.%d", vxlanMode+" "+onlyTunnels, vxlanMode+" "+onlyTunnels)
	a, b = m[0], m[1]
	awaitOverlay(t, "fastdp2", a, b)
	s := labtest.NewStream(t, a.container, b.container, b.addr.Addr())
	awaitOffloads(t, a, b)
	for _, m := range m {
		end(t, m.daemon, syscall.SIGKILL)
		m.daemon, m.peers = nil, []string{vxlanMode, "--password=tell nobody"}
	}
	s.GoOn()
	a.run(a.program)
	waitFor(t, func() bool {
		r := a.report()
		return r.Bridge.Mode == mode && (r.Datapath == nil || r.Datapath.Running)
	})
	in, out := openRaw(t, b.container), openRaw(t, a.container)
	secret := rawFrame(overlay.MAC(containerMAC(t, b.container)), overlay.MAC(containerMAC(t, a.container)), "secret")
	for range 50 {
		out.send(secret)
		require.False(t, in.received(secret))
	}
	b.peers = append(b.peers, "10.99.0.1")
	b.run(b.program)
	awaitOverlay(t, carrier, a, b)
	require.True(t, a.linkTo(b).Encrypted)
	waitFor(t, func() bool { out.send(secret); return in.received(secret) })
	return a, b
}

func TestVXLANPasswordAdded(t *testing.T) {
	t.Parallel()
	if lab.Missing(lab.ESP) == nil {
		testPasswordAdded(t, "bridged_vxlan", "fastdp2")
		return
	}
	a, _ := testPasswordAdded(t, "bridge", "sleeve2")
	require.Empty(t, a.tunnelState())
	require.Contains(t, a.report().Bridge.PortNote, "cannot encrypt")
}

// TestKernelVXLANEncrypted checks that the kernels encrypt without daemons, and that a daemon without
// the password removes the tunnels together with their encryption.
func TestKernelVXLANEncrypted(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP, lab.NFTables) {
		return
	}
	a, b := testPasswordAdded(t, "bridged_vxlan", "fastdp2")
	s := labtest.NewStream(t, a.container, b.container, b.addr.Addr())
	waitFor(t, func() bool { return a.report().Datapath.Kernel.Hit > 0 && b.report().Datapath.Kernel.Hit > 0 })
	s.GoOn()
	end(t, a.daemon, syscall.SIGKILL)
	end(t, b.daemon, syscall.SIGKILL)
	a.daemon, a.peers = nil, []string{vxlanMode}
	a.run(a.program)
	require.Equal(t, "bridged_vxlan", a.report().Bridge.Mode) // waits until the daemon has started
	require.Empty(t, a.tunnelEnd(b.container))
	b.reset()
	for _, m := range []*member{a, b} {
		require.NoError(t, m.Do(func() error {
			policies, err := netlink.XfrmPolicyList(netlink.FAMILY_ALL)
			require.Empty(t, policies)
			return err
		}))
	}
}

// TestKernelVXLANMixed runs both back ends, a user-space host and a release in one cluster. Then the
// VXLAN host relays between a kernel tunnel and sleeve.
func TestKernelVXLANMixed(t *testing.T) {
	weaverAt(t, "7350fda") // built outside of the guest
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP, lab.NFTables) {
		return
	}
	for name, flag := range map[string]string{"unencrypted": "", "encrypted": " --password=secret"} {
		t.Run(name, func(t *testing.T) {
			m := tunnelHosts(t, "10.99.0.%d", vxlanMode+flag, "--mode=bridged_fastdp"+flag, "7350fda --mode=bridged_fastdp"+flag, "--mode=bridge"+flag)
			vxlan, ovs, released, user := m[0], m[1], m[2], m[3]
			for other, name := range map[*member]string{ovs: "fastdp2", released: "fastdp2", user: "sleeve2"} {
				awaitOverlay(t, name, vxlan, other)
				require.Equal(t, flag != "", vxlan.linkTo(other).Encrypted)
				requireDownload(t, vxlan, other)
				requireDownload(t, other, vxlan)
				waitFor(t, func() bool { return (vxlan.tunnelEnd(other.container) != "") == (other != user) })
			}
			waitFor(t, func() bool { // self-tests pass in both directions
				return vxlan.report().Datapath.Counts["offload_tests"] >= 2 && ovs.linkTo(vxlan).Offloads["checksums and segmentation"] == "in use"
			})
			end(t, released.daemon, syscall.SIGTERM)
			user.dropFromPeer("10.99.0.2", 0)
			requireDownload(t, ovs, user)
			requireDownload(t, user, ovs)
		})
	}
}
