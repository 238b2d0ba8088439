package guest

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/repair"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/link/ether"
	"github.com/overweave/overweave/internal/link/neighbour"
)

func TestMain(m *testing.M) { labtest.MainIsolated(m) }

var gateway = Gateway{Addr: netip.MustParseAddr("10.32.0.1")}

// newBridge moves the calling goroutine into a new network namespace with a bridge, for the rest of its life.
func newBridge(t *testing.T) *netlink.Bridge {
	labtest.Require(t)
	runtime.LockOSThread()
	require.NoError(t, unix.Unshare(unix.CLONE_NEWNET))

	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br", Flags: net.FlagUp}}
	require.NoError(t, netlink.LinkAdd(bridge))
	return bridge
}

// addPort adds a TAP device to a bridge. The kernel forwards a frame while it is being written to the result.
func addPort(t *testing.T, bridge *netlink.Bridge, name string) (fd int) {
	labtest.RequireTAP(t)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = unix.Close(fd) })

	request, err := unix.NewIfreq(name)
	require.NoError(t, err)
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	require.NoError(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))

	link, err := netlink.LinkByName(name)
	require.NoError(t, err)
	require.NoError(t, errors.Join(netlink.LinkSetMaster(link, bridge), netlink.LinkSetUp(link)))

	// Reading a device makes the kernel finish its change of state, so the bridge forwards at once.
	_, err = netlink.LinkByName(name)
	require.NoError(t, err)
	return fd
}

func keepGateways(filtered bool) *Gateways {
	return KeepGateways(repair.NewLoop(slog.New(slog.DiscardHandler)), "br", filtered)
}

func TestGatewaysARPStaysOnHost(t *testing.T) {
	bridge := newBridge(t)
	guest, uplink := addPort(t, bridge, "guest"), addPort(t, bridge, "vxlan-0")
	err := keepGateways(true).Set([]Gateway{gateway})
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip(err)
	}
	require.NoError(t, err)

	passes := func(from, to int, sender, target netip.Addr) bool {
		mac := net.HardwareAddr{2, 0, 0, 0, 0, 1}
		request := frame(broadcast, mac, ether.TypeARP, neighbour.ARPRequest(mac, sender, target))
		_, err := unix.Write(from, request)
		require.NoError(t, err)

		for buf := make([]byte, 2048); ; {
			n, err := unix.Read(to, buf)
			if err != nil || string(buf[:n]) == string(request) {
				return err == nil
			}
		}
	}

	a, b := netip.MustParseAddr("10.32.0.2"), netip.MustParseAddr("10.32.0.3")
	for from, to := range map[int]int{guest: uplink, uplink: guest} {
		require.True(t, passes(from, to, a, b))
		require.False(t, passes(from, to, a, gateway.Addr))
		require.False(t, passes(from, to, gateway.Addr, b))
	}
}

// Without the rules, all hosts would answer every guest.
func TestNoGatewaysWithoutBridgeFilter(t *testing.T) {
	newBridge(t)
	g := keepGateways(false)

	require.ErrorIs(t, g.Set([]Gateway{gateway}), errors.ErrUnsupported)
	require.Empty(t, g.wanted)
	require.ErrorContains(t, g.Set([]Gateway{{Addr: netip.IPv6Loopback()}}), "not an IPv4 address")
}

// A guest that is booting takes a probe for its address from any other sender for a conflict.
func TestProbeCausesNoAddressConflict(t *testing.T) {
	g := Guest{MAC: net.HardwareAddr{2, 0, 0, 0, 0, 1}, Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.2/24")}}

	const senderAt = 14 + 8
	require.Equal(t, []byte(g.MAC), probe(g, nil, [6]byte{2})[senderAt:senderAt+6])
}
