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

func TestRestrictionsWithoutRoutes(t *testing.T) {
	lan := netip.MustParsePrefix("192.168.7.0/24")
	host := Rules{
		Bridge: "weave", PeerPort: 6783, Exposed: []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}, Networks: []Network{{Interface: "shop"}},
		Isolated: "docker0", workloads: new(workloadIndex),
	}
	host.workloads.put("web", Workload{Sources: []netip.Prefix{netip.MustParsePrefix("10.32.0.7/32")}})
	host.workloads.settle()

	shared, router, admitting := host, host, host
	shared.SharedBridge = true
	router.Restrictions.Lifted = true
	admitting.Isolated, admitting.Admitted = "", "docker0"

	// The verdicts are for those four hosts.
	for f, want := range map[flow][4]verdict{
		flowOf("weave", "10.32.0.1", "eth0", "192.168.7.5"):      {reject, reject, accept, reject},
		flowOf("weave", "fd01::1", "eth0", "fd07::5"):            {reject, accept, accept, reject},
		flowOf("shop", "10.39.255.1", "eth0", "192.168.7.5"):     {reject, reject, accept, reject},
		flowOf("eth0", "192.168.7.5", "weave", "10.32.0.1"):      {drop, drop, accept, drop},
		flowOf("br-project", "172.18.0.2", "weave", "10.32.0.1"): {drop, drop, accept, drop},
		flowOf("docker0", "172.17.0.2", "weave", "10.32.0.1"):    {drop, drop, drop, accept},
		flowOf("virbr0", "192.168.122.2", "weave", "192.0.2.1"):  {accept, accept, accept, accept},
		flowOf("weave", "10.32.0.7", "eth0", "192.168.7.5"):      {accept, accept, accept, accept},
	} {
		for i, rules := range []Rules{host, shared, router, admitting} {
			require.Equal(t, want[i], rules.filterTable().judge(forwardHook, f), "%v on host %d", f, i)
		}
	}

	// A review of the open connections does not know their MAC addresses.
	host.workloads.put("nested", Workload{Sources: []netip.Prefix{netip.MustParsePrefix("10.33.0.0/28")}, MAC: []byte{2, 0, 0, 0, 0, 1}})
	host.workloads.settle()
	for from, want := range map[string]verdict{"10.33.0.9": accept, "172.30.0.2": accept, "10.33.0.99": reject} {
		require.Equal(t, want, host.filterTable().judge(forwardHook, flowOf("weave", from, "eth0", "192.168.7.5")), from)
	}

	exit := router
	exit.Routes, exit.Restrictions.NoExit = []SubnetRoute{gatewayRoute("weave", "10.32.0.0/12", "0.0.0.0/0")}, map[string][]netip.Prefix{"weave": {lan}}
	exit.Routes = append(exit.Routes, gatewayRoute("shop", "10.39.255.0/24", "0.0.0.0/0"))
	require.Equal(t, accept, exit.filterTable().judge(forwardHook, flowOf("shop", "10.39.255.1", "eth0", "192.168.7.5")))
	require.Equal(t, reject, exit.filterTable().judge(forwardHook, flowOf("weave", "10.32.0.1", "eth0", "192.168.7.5")))
	exit.Routes = append(exit.Routes, gatewayRoute("weave", "10.32.0.0/12", "192.168.7.5/32"))
	require.Equal(t, accept, exit.filterTable().judge(forwardHook, flowOf("weave", "10.32.0.1", "eth0", "192.168.7.5")))

	host.Exposed, host.Networks, host.Isolated = nil, nil, ""
	require.Empty(t, host.filterTable().chains, "a host without addresses does not track connections")
}
