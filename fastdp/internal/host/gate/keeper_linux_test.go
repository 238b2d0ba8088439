package gate

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/packet/netmac"
)

var allNetworks, shop = netip.MustParsePrefix("10.32.0.0/12"), netip.MustParsePrefix("10.40.0.0/24")

func TestChecksInTC(t *testing.T) {
	mac := net.HardwareAddr{2, 0, 0, 0, 0, 1}
	ranges, declared := []netip.Prefix{allNetworks}, []netip.Prefix{shop}
	strict := Config{RAGuard: true, SpoofGuard: true, AddressRanges: ranges}
	byDefault := Config{AddressRanges: ranges}
	none := Config{NoRAGuard: true}
	guarded := Restriction{Guarded: true}
	policies := [kinds]Restriction{Policies: guarded}

	for _, test := range []struct {
		name                      string
		guards                    Config
		noBackstop, networksExist bool
		port                      Port
		want                      checks.Port
	}{
		{name: "nothing", guards: none},
		{name: "default", guards: byDefault, port: Port{AllowAddresses: declared}, want: checks.Port{RA: true, AddressRanges: ranges, Declared: declared}},
		{name: "default for a router", guards: byDefault, port: Port{Router: true}},
		{name: "attached by 0.9", guards: byDefault, port: Port{NoDefaultGuards: true}},
		{name: "attached by 0.9, with guards", guards: strict, port: Port{NoDefaultGuards: true}, want: checks.Port{RA: true, Spoof: true}},
		{name: "guards", guards: strict, port: Port{AllowAddresses: declared}, want: checks.Port{RA: true, Spoof: true, Declared: declared}},
		{name: "router", guards: strict, port: Port{Router: true}},
		{name: "unknown addresses", guards: strict, port: Port{Unknown: true}, want: checks.Port{RA: true}},
		{name: "lists ignore declarations", guards: byDefault, port: Port{AllowAddresses: declared, Lists: policies}, want: checks.Port{RA: true, Spoof: true}},
		{name: "peer of a list", guards: none, port: Port{Lists: [kinds]Restriction{Policies: guarded}}, want: checks.Port{Spoof: true}},
		{name: "outsider", guards: none, networksExist: true, want: checks.Port{Range: allNetworks}},
		{name: "member", guards: none, port: Port{Network: shop, PinMAC: true}, want: checks.Port{Range: allNetworks, Network: shop, PinMAC: true}},

		{name: "no backstop", noBackstop: true, guards: strict, networksExist: true},
		{name: "no backstop for policies", noBackstop: true, port: Port{Lists: [kinds]Restriction{Policies: outbound}}},
		{name: "DHCP regardless", noBackstop: true, port: Port{DHCP: true}, want: checks.Port{DHCP: true}},
		{name: "access rules regardless", noBackstop: true, port: Port{Lists: [kinds]Restriction{AccessRules: outbound}}, want: checks.Port{Spoof: true}},
	} {
		test.guards.Bridge = bridgeName
		test.guards.NoBackstop = test.noBackstop
		k := &Keeper{
			cfg:           test.guards,
			ranges:        test.guards.AddressRanges,
			isolated:      allNetworks,
			networksExist: test.networksExist,
		}
		test.port.Attached = true
		test.port.MAC = mac
		test.want.MAC = mac
		require.Equal(t, test.want, k.filtered(test.port, 1), test.name)
	}
}

func TestListsTurnOnSpoofGuard(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		forges := func() bool {
			f := r.flow(r.b, r.a, allowedPort)
			f.from = netip.AddrPortFrom(netip.MustParseAddr("10.32.0.9"), f.from.Port())
			return f.request()
		}
		s.restrict(r.a, inbound)
		require.True(t, forges())

		// A request without a MAC address must not let the workload choose another address.
		s.restrict(r.b, Restriction{Guarded: true})
		_, err := r.keeper.Set(Port{Name: r.b.Name, Attached: true, Addresses: r.b.Addresses})
		require.NoError(t, err)
		require.Equal(t, r.b.MAC, r.keeper.Port("b").MAC)

		s.deleteTables(bridgeTable)
		require.False(t, forges(), "with only the tc filter")

		r.repair()
		require.NoError(t, r.keeper.Unfilter("b", r.b.index))
		require.False(t, forges(), "with only the table")
		require.True(t, r.flow(r.b, r.a, allowedPort).request())
	})
}

func TestGuardTableFollowsAddresses(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{SpoofGuard: true, NoBackstop: true})
	old := r.flow(r.a, r.b, allowedPort)
	require.True(t, old.request())

	r.a.addr4 = netip.MustParseAddr("10.32.0.9")
	require.False(t, r.flow(r.a, r.b, allowedPort).request())

	r.a.Addresses = []netip.Prefix{netip.PrefixFrom(r.a.addr4, 24)}
	r.set(r.a)
	require.True(t, r.flow(r.a, r.b, allowedPort).request())
	require.False(t, old.request())
}

// asksForLease reports whether a DHCP client without an address reaches a server.
func (r *rig) asksForLease(client, server *endpoint) bool {
	request := udp(netip.MustParseAddrPort("0.0.0.0:68"), netip.MustParseAddrPort("255.255.255.255:67"))
	return r.passesVia(client, server, broadcastMAC, request)
}

func TestLeaseRequestsStayInTheirNetwork(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{Networks: allNetworks, SpoofGuard: true})
	client, server := r.attachMember("client", 3), r.attachMember("server", 4)

	require.True(t, r.asksForLease(client, server))
	require.False(t, r.asksForLease(client, r.a))
	require.False(t, r.asksForLease(r.a, server))

	// A server responds by broadcast or by unicast, and needs no exemption from the guard.
	from := netip.AddrPortFrom(server.addr4, 67)
	require.True(t, r.passesVia(server, client, broadcastMAC, udp(from, netip.MustParseAddrPort("255.255.255.255:68"))))
	require.True(t, r.passes(server, client, udp(from, netip.AddrPortFrom(client.addr4, 68))))
}

// The lists know a workload by its address, so a packet without an address must not bypass them.
func TestLeaseRequestsDoNotBypassLists(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		other := r.attach(newEndpoint("other", 3))
		s.restrict(r.a, outbound)
		s.restrict(r.b, inbound)

		require.True(t, r.asksForLease(r.b, other))
		require.False(t, r.asksForLease(r.a, other), "from a workload with an outbound list")
		require.False(t, r.asksForLease(other, r.b), "to a workload with an inbound list")
	})
}

// attachMember attaches a workload in the network shop.
func (r *rig) attachMember(name string, n byte) *endpoint {
	e := newEndpoint(name, n)
	e.Network = shop
	e.MAC = netmac.For(netip.AddrFrom4([4]byte{10, 40, 0, n}))
	return r.attach(e)
}

func TestFiltersIsolateNetworksWithoutTable(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{Networks: allNetworks})
	member := r.attachMember("member", 3)
	_, err := r.keeper.Filter(bridgeName, r.bridge.Index)
	require.NoError(t, err)
	r.deleteTable(bridgeTable, netmac.Table(bridgeName))

	everyone := netip.MustParseAddrPort("255.255.255.255:80")
	host := r.hostSocket(everyone)
	defer unix.Close(host)

	for e, want := range map[*endpoint]bool{member: false, r.a: true} {
		packet := udp(r.flow(e, r.b, allowedPort).from, everyone)
		require.Equal(t, want, r.passesVia(e, r.b, broadcastMAC, packet), "from %s to a workload", e.Name)

		_, err := unix.Read(host, make([]byte, 1))
		require.Equal(t, want, err == nil, "from %s to the host", e.Name)
	}
}

// The bridge passes a frame for LLDP's group to the host without calling any of its netfilter hooks.
func TestLinkLocalGroupsLeadNoMemberToHost(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{Networks: allNetworks})
	member := r.attachMember("member", 3)
	to := netip.AddrPortFrom(r.host.addr4, allowedPort)
	host := r.hostSocket(to)
	defer unix.Close(host)

	reachesHost := func(e *endpoint, group byte) bool {
		packet := udp(r.flow(e, r.host, allowedPort).from, to)
		r.write(e, slices.Concat([]byte{0x01, 0x80, 0xc2, 0, 0, group}, e.MAC, packet))
		_, err := unix.Read(host, make([]byte, 1))
		return err == nil
	}

	const lldp = 0x0e
	require.True(t, reachesHost(r.a, lldp), "the host is in the default network")
	for group := range byte(16) {
		require.False(t, reachesHost(member, group), "group %#x", group)
	}
}

func TestIsolationTableFollowsMembers(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{Networks: allNetworks, NoBackstop: true})
	first, second := r.attachMember("first", 3), r.attachMember("second", 4)

	require.True(t, r.flow(first, second, allowedPort).request())
	require.False(t, r.flow(r.a, second, allowedPort).request())
	require.False(t, r.flow(second, r.a, allowedPort).request())

	second.Network = netip.Prefix{}
	r.set(second)
	require.False(t, r.flow(first, second, allowedPort).request())
	require.False(t, r.flow(second, first, allowedPort).request())
}

func TestIsolationNeedsSecondHookOnlyForMembers(t *testing.T) {
	if !runsHere(t) {
		return
	}
	c := Config{Networks: allNetworks, NoBackstop: true}
	r := newRig(t, c)
	uplink := r.attach(newEndpoint("vethwe-bridge", 9))

	// A member on another host sends through the uplink. A local workload forges the same address.
	remote, forger := *uplink, *r.b
	remote.MAC = netmac.For(netip.MustParseAddr("10.40.0.9"))
	forger.MAC = remote.MAC
	requireIsolated := func(secondHook bool) {
		t.Helper()
		require.Equal(t, secondHook, nftchecks.ChecksReceived(bridgeName))

		packet := udp(r.flow(uplink, r.a, allowedPort).from, netip.MustParseAddrPort("255.255.255.255:80"))
		require.True(t, r.passesVia(uplink, r.a, broadcastMAC, packet))
		require.False(t, r.passesVia(&remote, r.a, broadcastMAC, packet))
		require.False(t, r.passesVia(&forger, uplink, broadcastMAC, packet))
	}
	requireIsolated(false)

	member := r.attachMember("member", 3)
	requireIsolated(true)
	require.True(t, r.flow(&remote, member, allowedPort).request())

	t.Log("the hook outlasts the last member and a restart, because a frame may be between the hooks")
	member.Network = netip.Prefix{}
	r.set(member)
	requireIsolated(true)
	r.open(c)
	requireIsolated(true)

	r.keeper.SetNetworksExist(false)
	requireIsolated(false)
	r.open(c)
	requireIsolated(false)
}

func TestNetworksRecheckOnlyPortsWithoutIsolation(t *testing.T) {
	if !runsHere(t) {
		return
	}
	var rechecked []string
	r := newRig(t, Config{Networks: allNetworks, Recheck: func(name string) { rechecked = append(rechecked, name) }})
	k := r.keeper

	announce := func(exist bool) []string {
		rechecked = nil
		k.SetNetworksExist(exist)
		return rechecked
	}
	// isolated filters a port, as a sweep does, and asks the kernel. Only the isolation checks received frames.
	isolated := func(e *endpoint) bool {
		_, err := k.Filter(e.Name, e.index)
		require.NoError(t, err)

		link, err := netlink.LinkByIndex(e.index)
		require.NoError(t, err)
		filters, err := netlink.FilterList(link, netlink.HANDLE_MIN_EGRESS)
		require.NoError(t, err)
		return len(filters) > 0
	}

	t.Log("the precaution of a start does not linger")
	require.True(t, isolated(r.a))
	require.Equal(t, []string{""}, announce(false))
	require.False(t, isolated(r.a))
	require.False(t, isolated(r.b))

	require.ElementsMatch(t, []string{"a", "b"}, announce(true))
	require.Empty(t, announce(true))
	require.True(t, isolated(r.a))
	require.True(t, isolated(r.b))

	t.Log("networks that come and go touch no port")
	for _, exist := range []bool{false, true, false} {
		require.Empty(t, announce(exist))
		require.True(t, isolated(r.a))
	}

	t.Log("a new port gets the filters too, unless it would otherwise have no qdisc")
	require.True(t, isolated(r.attach(newEndpoint("guarded", 4))))
	c := newEndpoint("c", 3)
	c.Router = true
	require.False(t, isolated(r.attach(c)))
	require.Equal(t, []string{"c"}, announce(true))
	require.True(t, isolated(c))

	t.Log("the filters end after the linger time, and return with the next network")
	require.Empty(t, announce(false))
	k.lingerUntil = k.lingerUntil.Add(-lingerTime)
	require.False(t, isolated(r.a))
	require.Equal(t, []string{"a"}, announce(true))
	require.True(t, isolated(r.a))
	require.True(t, isolated(r.b))
}

func TestOpenRefusesProtectionThatCannotWork(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	bypassed := errors.ErrUnsupported

	require.ErrorIs(t, r.tryOpen(Config{Bypassed: bypassed, SpoofGuard: true}), bypassed)

	members := []Port{{Name: "a", Attached: true, Network: shop}}
	require.ErrorIs(t, r.tryOpen(Config{Bypassed: bypassed, Networks: allNetworks, Ports: members}), bypassed)

	r.open(Config{Bypassed: bypassed, Networks: allNetworks, RAGuard: true})
	require.ErrorIs(t, r.keeper.Unisolated, bypassed)
	require.False(t, r.keeper.SupportsLists())
}

// Every sweep calls Filter for many ports, and compiling their checks takes hundreds of allocations.
func TestUnchangedPortIsNotCompiledAgain(t *testing.T) {
	if !labtest.RequireKernel(t, features...) {
		return
	}
	r := newRig(t, Config{SpoofGuard: true, RAGuard: true})
	filter := func() {
		_, err := r.keeper.Filter(r.a.Name, r.a.index)
		require.NoError(t, err)
	}

	require.Less(t, testing.AllocsPerRun(10, filter), 100.0)

	require.NoError(t, r.keeper.Unfilter(r.a.Name, r.a.index))
	filter()
	require.True(t, r.keeper.Filtered(r.a.index), "the same record gives the port its filters again")
}
