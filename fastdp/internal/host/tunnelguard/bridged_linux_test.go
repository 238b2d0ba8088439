package tunnelguard_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
	"github.com/overweave/overweave/internal/kernel/ethtool"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestBridgeDropsDecryptedPackets gives a peer a stale neighbour entry for a host whose uplink is a bridge port.
// A bystander on another port of that bridge has the stale MAC address, and listens on the host's IP address.
func TestBridgeDropsDecryptedPackets(t *testing.T) {
	// Only the emulated guest has two CPUs, and modules.
	if !labtest.RequireQuietKernel(t, lab.GuestKernel, lab.SMP) {
		return
	}
	loadModule(t, "esp4_offload")
	loadModule(t, "esp6_offload")

	forFamilies(t, func(t *testing.T, guarded, peer host, r tunnelguard.Rules) {
		bridged := nft.NewTable(nftables.TableFamilyBridge, table, 0)
		require.NoError(t, guarded.Do(func() error { return bridged.Replace(r.AddBridged) }))

		skipWithoutVethGRO(t)

		// A veth skips GRO if its other end has TSO.
		require.NoError(t, guarded.setFeature(ethtool.Enable, "rx-gro"))
		require.NoError(t, peer.setFeature(ethtool.Disable, "tx-scatter-gather"))

		bystander := addBystander(guarded, peer)
		encrypt(peer, guarded, tunnelguard.FirstReqID)

		tunnel := bystander.listen(guardedPort)
		other := bystander.listen(otherPort)
		leaks := func() bool {
			for _, port := range []uint16{guardedPort, otherPort} {
				_, err := peer.send(guarded, port)
				require.NoError(t, err)
			}

			// The bystander has no keys. The second datagram therefore proves that the uplink decrypts, and that
			// the rule spares other ports.
			require.NoError(t, other.SetDeadline(time.Now().Add(time.Minute)))
			_, _, err := other.ReadFrom(make([]byte, 1))
			require.NoError(t, err)
			return poll(t, tunnel.(syscall.Conn)) == nil
		}

		require.False(t, leaks())
		require.NoError(t, guarded.Do(func() error { _, err := bridged.Remove(); return err }))
		require.True(t, leaks())
	})
}

// skipWithoutVethGRO skips the rest of a test on a kernel whose veth devices need an XDP program for GRO.
func skipWithoutVethGRO(t *testing.T) {
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	require.NoError(t, err)

	var major, minor int
	_, err = fmt.Sscanf(string(release), "%d.%d", &major, &minor)
	require.NoError(t, err)
	if major == 5 && minor < 13 {
		t.Skip("a veth has GRO only since Linux 5.13")
	}
}

// loadModule loads a module into the guest's kernel until the test ends.
func loadModule(t *testing.T, module string) {
	require.NoError(t, lab.LoadModule(t.Context(), module))

	// The kernel frees the associations of a deleted namespace in the background.
	t.Cleanup(func() {
		removed := func() bool { return unix.DeleteModule(module, unix.O_NONBLOCK) == nil }
		require.Eventually(t, removed, time.Minute, 100*time.Millisecond)
	})
}

func (h host) setFeature(set func(int, string, ethtool.Feature) error, f ethtool.Feature) error {
	return h.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return set(fd, "eth0", f)
	})
}

func (h host) device(name string) (l netlink.Link) {
	require.NoError(h.t, h.Do(func() (err error) { l, err = netlink.LinkByName(name); return err }))
	return l
}

func (h host) listen(port uint16) net.PacketConn {
	socket, err := h.ListenPacket("udp", netip.AddrPortFrom(h.addr, port).String())
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = socket.Close() })
	return socket
}

// addBystander bridges the uplink of guarded to a new host, and makes peer send to that host's MAC address.
func addBystander(guarded, peer host) host {
	t := guarded.t
	third, err := guarded.lab.Host("bystander")
	require.NoError(t, err)
	link, err := guarded.lab.Link(guarded.Host, third, lab.LinkConfig{B: netip.PrefixFrom(guarded.addr, 24)})
	require.NoError(t, err)
	bystander := host{third, guarded.lab, t, guarded.addr}

	uplink := guarded.device("eth0")
	side := guarded.device(link.Device(guarded.Host))
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0", Flags: net.FlagUp}}
	require.NoError(t, guarded.Do(func() error {
		return errors.Join(netlink.LinkAdd(bridge), netlink.LinkSetMaster(uplink, bridge), netlink.LinkSetMaster(side, bridge))
	}))

	stale := &netlink.Neigh{
		LinkIndex:    peer.device("eth0").Attrs().Index,
		State:        netlink.NUD_PERMANENT,
		IP:           guarded.addr.AsSlice(),
		HardwareAddr: bystander.device("eth0").Attrs().HardwareAddr,
	}
	require.NoError(t, peer.Do(func() error { return netlink.NeighSet(stale) }))
	return bystander
}
