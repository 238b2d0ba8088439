package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/ipam/network"
)

// routeTo returns the subnet route that leads from the network with a name to an address outside the overlay.
func routeTo(r api.Report, networkName string, addr netip.Addr) (route network.Route, found bool) {
	i := slices.IndexFunc(r.Routes, func(route network.Route) bool { return route.Network == networkName })
	if i < 0 || inOverlay(r, addr) {
		return route, false
	}
	return network.RouteTo(r.Routes, r.Routes[i].NetworkID, addr)
}

func inOverlay(r api.Report, addr netip.Addr) bool {
	if r.IPv6 != nil && r.IPv6.Range.Contains(addr) {
		return true
	}
	if r.IPAM == nil {
		return false
	}
	all, _ := netip.ParsePrefix(r.IPAM.Range) // the allocator has formatted it
	return all.Contains(addr)
}

// followRoute makes the active gateway the last host of a trace to an address that no container has. It returns
// false, and sets the summary, if the route has no gateway.
func (a *Agent) followRoute(result *Result) bool {
	route, found := routeTo(a.Report(api.Query{Routes: true}), result.From.Network, result.To.Addr)
	if !found {
		return true
	}
	name := func(g network.Gateway) string { return cmp.Or(g.Nickname, g.Peer.String()) }
	if !route.Via.IsValid() {
		var problems []string
		for _, g := range route.Gateways {
			problems = append(problems, name(g)+": "+g.Problem)
		}
		result.Summary = fmt.Sprintf("NOT SENT: route %s has no working gateway; %s", route, strings.Join(problems, "; "))
		return false
	}
	result.Route = route.Prefix
	result.To.Peer, result.To.Host = route.Gateways[0].Peer, name(route.Gateways[0])
	return true
}

// explainGateway adds the point at which this host forwards the packet to a subnet, if it is a gateway for it.
func (a *Agent) explainGateway(e *explanation, report api.Report, r watchRequest) {
	route, _ := routeTo(report, r.From.Network, r.To.Addr)
	for _, g := range route.Gateways {
		if g.Peer != report.Router.Name {
			continue
		}
		own, _ := a.attachment(report, g.Via.Addr())
		p := Point{Kind: Gateway, Name: route.Prefix.String(), Text: "forwarded and masqueraded", Fault: g.Problem, Hint: cmp.Or(g.Doubt, firewallHint(report))}
		if g.NoMasquerade {
			p.Text = fmt.Sprintf("forwarded; the subnet needs a route to %s via this host", g.Via.Masked())
		}
		e.add(p, own.Port)
	}
}

// checkUsesRoute returns an error unless the kernel sends a container's packets for addr to the route's gateway.
func checkUsesRoute(att api.Attachment, name string, route network.Route, addr netip.Addr) error {
	return within(att, func() error {
		chosen, _ := netlink.RouteGet(addr.AsSlice()) // it fails if there is no route
		switch {
		case len(chosen) > 0 && route.Via.IsValid() && chosen[0].Gw.Equal(route.Via.Addr().AsSlice()):
			return nil
		case route.Prefix.Bits() == 0 && att.Routes != "exit":
			return fmt.Errorf("%s is outside the overlay, and %s has not asked for the exit gateway; see --routes of `weaver attach`", addr, name)
		}
		return fmt.Errorf("%s does not use the route %s: it gets no routes, or reaches %s through its own host or another interface", name, route, addr)
	})
}

// foreignGateway returns the next hop of a container's packets for addr, if that is in one of the container's overlay
// subnets, but not on this host. Otherwise it returns the zero Addr.
func (a *Agent) foreignGateway(report api.Report, att api.Attachment, addr netip.Addr) (via netip.Addr) {
	_ = within(att, func() error { // an exited container has no gateway
		if chosen, _ := netlink.RouteGet(addr.AsSlice()); len(chosen) > 0 {
			via, _ = netip.AddrFromSlice(chosen[0].Gw)
		}
		return nil
	})

	_, isHere := a.attachment(report, via)
	if isHere || !slices.ContainsFunc(att.Addresses, func(p netip.Prefix) bool { return p.Contains(via) }) {
		return netip.Addr{}
	}
	return via
}
