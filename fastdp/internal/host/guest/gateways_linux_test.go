package guest

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/internal/packet/neighbour"
	"github.com/overweave/overweave/internal/packet/netmac"
)

func TestMain(m *testing.M) { labtest.MainIsolated(m) }

var (
	gateway     = Gateway{Addr: netip.MustParseAddr("10.32.0.1")}
	gateway6    = Gateway{Addr: netip.MustParseAddr("fd00::ffff:0:0:1")}
	workloadMAC = net.HardwareAddr{2, 0, 0, 0, 0, 1}
)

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

func serve(t *testing.T, list ...Gateway) *Gateways {
	g := keepGateways(true)
	err := g.Set(list)
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip(err)
	}
	require.NoError(t, err)
	return g
}

// forwards sends a frame into one port, and reports whether it leaves another port.
func forwards(t *testing.T, from, to int, frame []byte) bool {
	_, err := unix.Write(from, frame)
	require.NoError(t, err)
	return receives(to, frame)
}

func receives(port int, frame []byte) bool {
	for buf := make([]byte, 2048); ; {
		n, err := unix.Read(port, buf)
		if err != nil || string(buf[:n]) == string(frame) {
			return err == nil
		}
	}
}

func TestGatewaysARPStaysOnHost(t *testing.T) {
	bridge := newBridge(t)
	guest, uplink := addPort(t, bridge, "guest"), addPort(t, bridge, "vxlan-0")
	serve(t, gateway)

	passes := func(from, to int, sender, target netip.Addr) bool {
		request := neighbour.ARPRequest(workloadMAC, sender, target)
		return forwards(t, from, to, frame(broadcast, workloadMAC, ether.TypeARP, request))
	}

	a, b := netip.MustParseAddr("10.32.0.2"), netip.MustParseAddr("10.32.0.3")
	for from, to := range map[int]int{guest: uplink, uplink: guest} {
		require.True(t, passes(from, to, a, b))
		require.False(t, passes(from, to, a, gateway.Addr))
		require.False(t, passes(from, to, gateway.Addr, b))
	}
}

func TestGatewaysDiscoveryStaysOnHost(t *testing.T) {
	bridge := newBridge(t)
	guest, uplink := addPort(t, bridge, "guest"), addPort(t, bridge, "vxlan-0")
	serve(t, gateway6)

	passes := func(from, to int, sender, target netip.Addr) bool {
		const sourceAt = 8
		packet := neighbour.Advertisement(workloadMAC, target)
		copy(packet[sourceAt:], sender.AsSlice())
		return forwards(t, from, to, frame(allNodes, workloadMAC, ether.TypeIPv6, packet))
	}

	other := netip.MustParseAddr("fd00::2")
	for from, to := range map[int]int{guest: uplink, uplink: guest} {
		require.True(t, passes(from, to, other, other))
		require.False(t, passes(from, to, other, gateway6.Addr))
		require.False(t, passes(from, to, gateway6.Addr, other))
	}
}

func TestSharedMACStaysOnHost(t *testing.T) {
	const experimental = 0x88b5
	bridge := newBridge(t)
	guest, uplink := addPort(t, bridge, "guest"), addPort(t, bridge, "vxlan-0")
	hostPort := addPort(t, bridge, "host")

	// In a named network, the host's interface is behind a port. Here the bridge floods its frames to that port.
	named := Gateway{Addr: netip.MustParseAddr("10.40.0.1"), Network: netip.MustParsePrefix("10.40.0.0/24")}
	hostMAC := netmac.For(netip.MustParseAddr("10.40.0.2"))
	iface := netlink.LinkAttrs{Name: hostInterface("br", named.Network), HardwareAddr: hostMAC}
	require.NoError(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: iface, PeerName: "unused"}))
	serve(t, named)

	shared := netmac.Gateway(named.Network)
	toGateway := frame(shared, workloadMAC, experimental, make([]byte, 50))
	reachesHost := func(from int) bool {
		_, err := unix.Write(from, toGateway)
		require.NoError(t, err)
		return receives(hostPort, frame(hostMAC, workloadMAC, experimental, make([]byte, 50)))
	}
	require.True(t, reachesHost(guest))
	require.False(t, reachesHost(uplink))

	forged := frame(broadcast, shared, experimental, make([]byte, 50))
	require.False(t, forwards(t, guest, uplink, forged))
	require.False(t, forwards(t, uplink, guest, forged))

	t.Log("without the table, the bridge neither learns the address nor floods its frames")
	_, err := nft.NewTable(nftables.TableFamilyBridge, netmac.GatewayTable("br"), 0).Remove()
	require.NoError(t, err)
	require.True(t, forwards(t, uplink, guest, forged))
	require.False(t, forwards(t, guest, uplink, toGateway))

	require.NoError(t, RemoveGateways("br"))
	require.True(t, forwards(t, guest, uplink, toGateway))
}

// countAddresses6 returns how many global IPv6 addresses the kernel has.
func countAddresses6(t *testing.T) int {
	list, err := netlink.AddrList(nil, netlink.FAMILY_V6)
	require.NoError(t, err)
	return len(slices.DeleteFunc(list, func(a netlink.Addr) bool { return !a.IP.IsGlobalUnicast() }))
}

func TestIPv6GatewayIsNoAddressOfTheHost(t *testing.T) {
	newBridge(t)
	own := netip.MustParsePrefix("fd00::1/64")
	_, err := device.AddAddress("br", own)
	require.NoError(t, err)

	serve(t, gateway6)
	require.Equal(t, 2, countAddresses6(t))
	listed, err := device.Addresses6("br")
	require.NoError(t, err)
	require.Equal(t, []netip.Prefix{own}, listed)

	require.NoError(t, RemoveGateways("br"))
	require.Equal(t, 1, countAddresses6(t))
}

func TestIntactGatewaysNeedNoRepair(t *testing.T) {
	newBridge(t)
	g := serve(t, gateway, gateway6)

	done, err := g.repair(t.Context())
	require.NoError(t, err)
	require.Empty(t, done)
}

// After a reboot, a parked guest has a gateway in a network that the host has not joined again yet.
func TestGatewayWaitsForItsInterface(t *testing.T) {
	bridge := newBridge(t)
	named := Gateway{Addr: gateway6.Addr, Network: netip.MustParsePrefix("10.40.0.0/24")}
	g := serve(t, named)

	port, iface := netmac.HostNames(named.Network)
	pair := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: port, MasterIndex: bridge.Index}, PeerName: iface}
	require.NoError(t, netlink.LinkAdd(pair))

	require.NoError(t, g.Set([]Gateway{named}))
	require.Equal(t, 1, countAddresses6(t))
	require.NoError(t, g.Set(nil))
	require.Zero(t, countAddresses6(t))
}

func TestGatewayFollowsTheHostsMAC(t *testing.T) {
	bridge := newBridge(t)
	guest := addPort(t, bridge, "guest")
	_, err := device.AddAddress("br", netip.MustParsePrefix("10.32.0.9/24"))
	require.NoError(t, err)
	g := serve(t, gateway)

	hostMAC := net.HardwareAddr{2, 0, 0, 0, 0, 9}
	require.NoError(t, netlink.LinkSetHardwareAddr(bridge, hostMAC))
	_, err = g.repair(t.Context())
	require.NoError(t, err)

	shared, addr := netmac.Gateway(netip.Prefix{}), netip.MustParseAddr("10.32.0.2")
	_, err = unix.Write(guest, frame(shared, workloadMAC, ether.TypeARP, neighbour.ARPRequest(workloadMAC, addr, gateway.Addr)))
	require.NoError(t, err)

	const operationAt, reply, targetMACAt = 7, 2, 18
	response := neighbour.ARPRequest(shared, gateway.Addr, addr)
	response[operationAt] = reply
	copy(response[targetMACAt:], workloadMAC)
	require.True(t, receives(guest, frame(workloadMAC, hostMAC, ether.TypeARP, response)))
}

// Without the rules, all hosts would answer every guest.
func TestNoGatewaysWithoutBridgeFilter(t *testing.T) {
	newBridge(t)
	g := keepGateways(false)

	require.ErrorIs(t, g.Set([]Gateway{gateway}), errors.ErrUnsupported)
	require.Empty(t, g.wanted)
}

// A guest that is booting takes a probe for its address from any other sender for a conflict.
func TestProbeCausesNoAddressConflict(t *testing.T) {
	g := Guest{MAC: net.HardwareAddr{2, 0, 0, 0, 0, 1}, Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.2/24")}}

	const senderAt = 14 + 8
	require.Equal(t, []byte(g.MAC), probe(g, [6]byte{2})[senderAt:senderAt+6])
}
