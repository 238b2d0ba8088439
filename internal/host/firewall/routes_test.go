package firewall

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func gatewayRoute(device, members, prefix string) SubnetRoute {
	return SubnetRoute{Device: device, Members: netip.MustParsePrefix(members), Prefix: netip.MustParsePrefix(prefix), Gateway: true}
}

func flowOf(in, from, out, to string) flow {
	return flow{in: in, out: out, from: netip.MustParseAddr(from), to: netip.AddrPortFrom(netip.MustParseAddr(to), 80), protocol: tcp}
}

func TestRouteDoesNotMasqueradeOtherNetworks(t *testing.T) {
	shop := gatewayRoute("shop", "10.39.255.0/24", "192.168.7.0/24")
	shop.NoMasquerade = true
	nat := Rules{Bridge: "weave", Routes: []SubnetRoute{gatewayRoute("weave", "10.32.0.0/12", "192.168.7.5/32"), shop}}.natTable(false)
	require.Equal(t, accept, nat.judge(natHook, flowOf("shop", "10.39.255.1", "eth0", "192.168.7.5")))
	require.Equal(t, masquerade, nat.judge(natHook, flowOf("weave", "10.32.0.1", "eth0", "192.168.7.5")))
}

func TestExitRulesExcludeMetadata(t *testing.T) {
	filter := Rules{Bridge: "weave", PeerPort: 6783, Routes: []SubnetRoute{
		gatewayRoute("weave", "10.32.0.0/12", "0.0.0.0/0"), gatewayRoute("weave", "fd01::/64", "::/0"),
	}}.filterTable()
	for f, want := range map[flow]verdict{
		flowOf("weave", "10.32.0.1", "eth0", "169.254.169.254"): reject,
		flowOf("weave", "10.32.0.1", "eth0", "192.0.2.1"):       accept,
		flowOf("weave", "fd01::1", "eth0", "fd00:ec2::254"):     reject,
		flowOf("weave", "fd01::1", "eth0", "2001:db8::1"):       accept,
	} {
		require.Equal(t, want, filter.judge(forwardHook, f), f.to)
	}
}

func TestRestrictionsOutlastRoutes(t *testing.T) {
	lan := netip.MustParsePrefix("192.168.7.0/24")
	former := Rules{
		Bridge: "weave", PeerPort: 6783, Exposed: []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}, Networks: []Network{{Interface: "shop"}},
		Workloads: []netip.Addr{netip.MustParseAddr("10.32.0.7")}, Restrictions: Restrictions{Outbound: true, Inbound: true},
	}
	for f, want := range map[flow]verdict{
		flowOf("weave", "10.32.0.1", "eth0", "192.168.7.5"):  reject,
		flowOf("weave", "fd01::1", "eth0", "fd07::5"):        reject,
		flowOf("shop", "10.39.255.1", "eth0", "192.168.7.5"): reject,
		flowOf("eth0", "192.168.7.5", "weave", "10.32.0.1"):  drop,
		flowOf("weave", "10.32.0.7", "eth0", "192.168.7.5"):  accept,
	} {
		require.Equal(t, want, former.filterTable().judge(forwardHook, f), f)
	}

	exit := former
	exit.Routes, exit.Restrictions.NoExit = []SubnetRoute{gatewayRoute("weave", "10.32.0.0/12", "0.0.0.0/0")}, map[string][]netip.Prefix{"weave": {lan}}
	exit.Routes = append(exit.Routes, gatewayRoute("shop", "10.39.255.0/24", "0.0.0.0/0"))
	require.Equal(t, accept, exit.filterTable().judge(forwardHook, flowOf("shop", "10.39.255.1", "eth0", "192.168.7.5")))
	require.Equal(t, reject, exit.filterTable().judge(forwardHook, flowOf("weave", "10.32.0.1", "eth0", "192.168.7.5")))
	exit.Routes = append(exit.Routes, gatewayRoute("weave", "10.32.0.0/12", "192.168.7.5/32"))
	require.Equal(t, accept, exit.filterTable().judge(forwardHook, flowOf("weave", "10.32.0.1", "eth0", "192.168.7.5")))

	former.Exposed, former.Networks = nil, nil
	require.Empty(t, former.filterTable().chains, "a host without addresses does not track connections")
}
