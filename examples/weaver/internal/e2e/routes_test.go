package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
)

func TestRoutes(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for name, flags := range map[string]string{"sleeve2": "--mode=bridge --overlays=sleeve2", "bridged_vxlan": vxlanMode + " " + onlyTunnels} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			labtest.RequireTAP(t)
			testRoutes(t, flags, name == "sleeve2")
		})
	}
}

// TestRoutesForPods checks that pods get routes only if the daemon accepts them, and that egress policies apply.
func TestRoutesForPods(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	s := newTwoSites(t, "--mode=bridge")
	s.cloud.peers = append(s.cloud.peers, "--routes=none", "--network-policies="+s.cloud.writeFile("state.yaml", policyState+`---
{kind: NetworkPolicy, metadata: {name: closed, namespace: shop}, spec: {podSelector: {matchLabels: {app: db}}, policyTypes: [Egress]}}
`))
	s.cloud.run(weaverPath(t))
	s.gateways[0].says("route", "add", officeLAN)
	s.cloud.awaitRoutes(officeLAN, "active")
	web := s.cloud.tenant("web", api.AttachRequest{Pod: &api.Pod{Namespace: "shop", Name: "web"}})
	db := s.cloud.tenant("db", api.AttachRequest{Pod: &api.Pod{Namespace: "shop", Name: "db"}})
	requireRefused(t, web, printer)

	s.cloud.peers = append(s.cloud.peers, "--routes=subnets")
	s.cloud.run(weaverPath(t))
	awaitCall(t, web, printer, "office 192.168.7.1")
	var got string
	waitFor(t, func() bool { got = callSite(db, printer); return got != "refused" }) // db may get its routes after web
	require.Equal(t, "timeout", got)

	s.cloud.peers = append(s.cloud.peers, "--routes=none")
	s.cloud.run(weaverPath(t))
	awaitCall(t, web, printer, "refused")
}

// TestRoutesOnSharedHosts covers hosts whose own subnets overlap a route, a lost LAN, and the end of a route.
func TestRoutesOnSharedHosts(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	s := newTwoSites(t, "--mode=bridge")
	first, second := s.gateways[0], s.gateways[1]
	web := s.cloud.tenant("web", api.AttachRequest{})
	addEth0(s.cloud.host, web.Namespace, 1)

	// The cloud has a LAN with the office's numbers.
	twin, err := s.lab.Host("twin")
	require.NoError(t, err)
	_, err = s.lab.Link(s.cloud.Host, twin, lab.LinkConfig{A: netip.MustParsePrefix("192.168.7.9/24"), B: netip.MustParsePrefix(printer + "/24")})
	require.NoError(t, err)
	routeVia(t, twin.Namespace, "0.0.0.0/0", "192.168.7.9")
	serveSite(t, twin.Namespace, "twin", "")
	first.says("route", "add", officeLAN)
	first.says("route", "add", officeLAN6)
	s.cloud.awaitRoutes("WARNING: web", "its host's subnet "+officeLAN)
	awaitCall(t, web, printer, "twin 172.17.1.2")
	first.says("route", "add", printer)
	awaitCall(t, web, printer, "office 192.168.7.1")
	awaitCall(t, web, printer6, "office fd07::1")

	second.says("route", "add", printer)
	second.says("route", "add", officeLAN6)
	s.cloud.awaitRoutes(officeLAN6, "office2", "standby")
	waitFor(t, func() bool { // until the gateways have found each other on the LAN, a failover takes up to a minute
		var table []netlink.Neigh
		_ = first.Do(func() (err error) { table, err = netlink.NeighList(0, netlink.FAMILY_V6); return err })
		return slices.ContainsFunc(table, func(n netlink.Neigh) bool { return n.IP.String() == "fd07::2" && n.HardwareAddr != nil })
	})
	require.NoError(t, s.lanPorts[0].Cut())
	awaitCall(t, web, printer, "office 192.168.7.2")
	awaitCall(t, web, printer6, "office fd07::2")
	s.cloud.awaitRoutes(officeLAN, "office1", "active, but no neighbour responds")
	require.NoError(t, s.lanPorts[0].Heal())
	s.cloud.awaitRoutes(printer+"/32", "office1", "standby")
	s.cloud.awaitRoutes(officeLAN6, "office1", "standby")

	// A container of another host tries to use the former gateway as its router.
	other := s.cloud.tenant("other", api.AttachRequest{Routes: "none"})
	for _, route := range first.report().Routes {
		if i := slices.IndexFunc(route.Gateways, func(g network.Gateway) bool { return g.Nickname == "office1" }); i >= 0 {
			routeVia(t, other.Namespace, netip.PrefixFrom(route.Prefix.Addr(), 0).String(), route.Gateways[i].Via.Addr().String())
			first.says("route", "remove", route.Prefix.String())
		}
	}
	for range 2 {
		awaitCall(t, other, printer, "refused")
		awaitCall(t, other, printer6, "refused")
		first.run(weaverPath(t))
	}
	awaitCall(t, first.tenant("own", api.AttachRequest{DefaultRoute: true}), partner, "office 192.168.7.1")
	first.says("expose") // as a boot script does
	first.refuses("not an exit route", "route", "unrestrict", officeLAN)
	require.Contains(t, first.says("status"), "Forwarding: only for this host's containers")
	requireRefused(t, other, printer)
	first.says("route", "unrestrict")
	awaitCall(t, other, printer, "office 192.168.7.1")
	awaitCall(t, other, printer6, "office fd07::1")
}

// testRoutes runs the steps in order, because each step builds on the routes of the previous steps. Until
// checkFailover, each route has a single gateway, so that a stalled host cannot change the results.
func testRoutes(t *testing.T, flags string, reload bool) {
	s := newTwoSites(t, flags+",sleeve2") // for the station
	web := s.cloud.tenant("web", api.AttachRequest{})
	addEth0(s.cloud.host, web.Namespace, 1)
	s.cloud.says("network", "create", "shop")
	till := s.cloud.tenant("till", api.AttachRequest{Network: "shop", Names: []string{"till"}})

	s.checkSubnet(web)
	s.checkIsolation(web, till)
	s.checkInbound(web, till)
	exit := s.checkExit(web, till)
	s.checkStation()
	if reload {
		nfttest.Reload(t, s.gateways[0].Namespace)
		nfttest.Reload(t, exit.Namespace)
	}
	s.checkFailover(web, exit)
	s.checkRollback(web)
}

func (s *twoSites) checkSubnet(web *tenant) {
	t, office := s.t, s.gateways[0]
	office.refuses("overlaps the overlay's range", "route", "add", "10.0.0.0/8")
	office.refuses("host bits", "route", "add", "192.168.7.5/24")
	office.refuses("not a gateway", "route", "remove", officeLAN)

	setForwarding(t, office.Namespace, "0")
	_, warning, _ := office.weaver("route", "add", officeLAN)
	require.Contains(t, warning, "IP forwarding is off")
	office.says("route", "add", officeLAN6)
	s.cloud.awaitRoutes(officeLAN, "office1", "forwarding is off")
	out, _, _ := s.cloud.weaver("trace", "web", printer)
	require.Contains(t, out, "office1: IP forwarding is off")

	setForwarding(t, office.Namespace, "1")
	awaitCall(t, web, printer, "office 192.168.7.1")
	awaitCall(t, web, printer6, "office fd07::1")
	s.requireFullSize(web, printer)
	s.requireFullSize(web, printer6)
	out, _, _ = s.cloud.weaver("trace", "web", printer, "tcp/80")
	require.Contains(t, out, "gateway office1")
	require.Contains(t, out, "forwarded and masqueraded")
	require.Contains(t, s.cloud.says("route", "list"), "office1")
	require.Contains(t, s.cloud.says("inspect", "web"), officeLAN)
	require.Contains(t, s.cloud.says("status"), "Route: "+officeLAN+" via office1")
	out, _, _ = office.weaver("check")
	require.NotRegexp(t, "via this host .* are lost", out, "the probe is one of the gateway's containers")
	requireRefused(t, s.cloud, printer, "the host's own routes do not change")
	requireRefused(t, s.cloud.tenant("closed", api.AttachRequest{Routes: "none"}), printer)

	// A container whose host is on the LAN keeps its path.
	local := s.gateways[1].tenant("local", api.AttachRequest{})
	awaitCall(t, local, printer, "office 192.168.7.1")
	addEth0(s.gateways[1].host, local.Namespace, 2)
	routeVia(t, s.machine.Namespace, "172.17.2.0/24", "192.168.7.2")
	awaitCall(t, local, printer, "office 172.17.2.2")
	s.gateways[1].awaitRoutes("WARNING: local", "its host's subnet "+officeLAN)
	configureLink(t, local.Namespace, "eth0", "192.168.7.130/25")
	s.gateways[1].awaitRoutes("WARNING: local", "192.168.7.128/25")
}

func (s *twoSites) checkIsolation(web, till *tenant) {
	t, office := s.t, s.gateways[0]
	requireRefused(t, till, printer)
	office.says("network", "create", "shop")
	inShop, err := office.client().ExposeNetwork(t.Context(), "shop")
	require.NoError(t, err)
	routeVia(t, till.Namespace, printer+"/32", inShop[0].Addr().String())
	routeVia(t, till.Namespace, printer6+"/128", inShop[1].Addr().String())
	awaitCall(t, till, printer, "refused")
	awaitCall(t, till, printer6, "refused")

	// A gateway to a subnet is no exit gateway, except for its own containers.
	other := s.cloud.tenant("other", api.AttachRequest{})
	routeVia(t, other.Namespace, "0.0.0.0/0", office.report().Routes[0].Via.Addr().String())
	awaitCall(t, other, partner, "refused")
	awaitCall(t, office.tenant("own", api.AttachRequest{Network: "shop", DefaultRoute: true}), partner, "office 192.168.7.1")
}

func (s *twoSites) checkInbound(web, till *tenant) {
	t, office := s.t, s.gateways[0]
	routeVia(t, s.machine.Namespace, "10.32.0.0/12", "192.168.7.1")
	for _, c := range []*tenant{web, till} {
		addr, network := c.addr(0).String(), "--network="+c.att.Network
		serveSite(t, c.Namespace, "container", "")
		office.says("route", "add", officeLAN, network, "--no-masquerade")
		awaitCall(t, c, printer, "office "+addr)
		require.Equal(t, "timeout", callSite(s.machine, addr))
		office.says("route", "add", officeLAN, network, "--no-masquerade", "--inbound")
		awaitCall(t, s.machine, addr, "container "+printer)
	}
	office.says("route", "add", officeLAN)
	awaitCall(t, web, printer, "office 192.168.7.1")
	awaitCall(t, till, printer, "office "+till.addr(0).String())
}

// checkExit returns a container of the default network that uses the exit gateway office1.
func (s *twoSites) checkExit(web, till *tenant) (exit *tenant) {
	t, office := s.t, s.gateways[0]
	for i, network := range []string{"shop", ""} {
		exit = s.cloud.tenant(fmt.Sprint("exit", i), api.AttachRequest{Network: network, Routes: "exit"})
		addEth0(s.cloud.host, exit.Namespace, 3+i)
		hostResolver := fmt.Sprintf("172.17.%d.1", 3+i)
		requireRefused(t, exit, partner)

		office.says("route", "add", "0.0.0.0/0", "--network="+network)
		awaitCall(t, exit, partner, "office 192.168.7.1")
		requireRefused(t, exit, partner6)
		waitFor(t, func() bool { return exit.resolveAt(hostResolver, "partner.example.") == partner })
		if network != "" {
			waitFor(t, func() bool { return exit.resolveAt(hostResolver, "till.weave.local.") == till.addr(0).String() })
		}
		office.says("route", "add", "::/0", "--network="+network)
		awaitCall(t, exit, partner6, "office fd07::1")
	}
	awaitCall(t, web, partner, "cloud 172.17.1.2")
	awaitCall(t, web, partner6, "cloud fd17:1::2")
	require.Empty(t, web.resolveAt("172.17.1.1", "partner.example."), "only the office resolves the name")

	s.cloud.says("detach", "--id", "exit1")
	requireRefused(t, exit, partner, "the uplink stays closed without the overlay")
	s.cloud.says("attach", "--id", "exit1", exit.Path())
	awaitCall(t, exit, partner, "cloud 172.17.4.2")
	s.cloud.says("attach", "--routes", "exit", exit.Path())
	awaitCall(t, exit, partner, "office 192.168.7.1")
	return exit
}

func (s *twoSites) checkFailover(web, exit *tenant) {
	t, first, second := s.t, s.gateways[0], s.gateways[1]
	second.says("route", "add", officeLAN)
	second.says("route", "add", officeLAN6)
	s.cloud.awaitRoutes(officeLAN6, "office2")

	// The first gateway loses its route to the subnet, although its default route would still get there.
	_, lan, _ := net.ParseCIDR(officeLAN)
	require.NoError(t, first.Do(func() error { return netlink.RouteDel(&netlink.Route{Dst: lan, Scope: netlink.SCOPE_LINK}) }))
	awaitCall(t, web, printer, "office 192.168.7.2")
	setForwarding(t, second.Namespace, "0")
	awaitCall(t, web, printer, "refused")
	awaitCall(t, exit, printer, "refused")
	awaitCall(t, exit, partner, "office 192.168.7.1")

	setForwarding(t, second.Namespace, "1")
	awaitCall(t, web, printer, "office 192.168.7.2")
	require.NoError(t, first.Do(func() error {
		link, err := netlink.LinkByName("eth1")
		if err != nil {
			return err
		}
		return netlink.RouteAdd(&netlink.Route{Dst: lan, LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK})
	}))
	s.cloud.awaitRoutes(officeLAN, "standby")
	require.NoError(t, s.uplinks[1].Cut())
	awaitCall(t, web, printer, "office 192.168.7.1")
	awaitCall(t, web, printer6, "office fd07::1")
	second.says("route", "remove", officeLAN)
	require.NoError(t, s.uplinks[1].Heal())
}

func (s *twoSites) checkRollback(web *tenant) {
	t, first := s.t, s.gateways[0]
	waitFor(t, func() bool { return len(s.cloud.report().Routes[1].Gateways) == 1 }) // the LAN follows 0.0.0.0/0
	conn, err := web.dial("tcp", netip.MustParseAddr(printer))
	require.NoError(t, err)
	defer conn.Close()
	greeting(conn, waitAtMost)
	old := releasedWeaver(t)
	for _, step := range []struct {
		host    *member
		program string
	}{{first, weaverPath(t)}, {s.cloud, old}, {s.cloud, weaverPath(t)}, {first, old}, {first, weaverPath(t)}} {
		step.host.run(step.program)
		awaitCall(t, web, printer, "office 192.168.7.1")
		fmt.Fprintln(conn, "still open")
		echo, _ := greeting(conn, waitAtMost)
		require.Equal(t, "still", echo)
	}

	s.cloud.awaitRoutes(officeLAN, "office1")
	require.Positive(t, first.rules()["overweave-weave subnet-routes"])
}
