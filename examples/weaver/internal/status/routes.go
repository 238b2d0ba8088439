package status

import (
	"cmp"
	"fmt"
	"strings"
	"text/tabwriter"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
)

// Routes returns a table of the subnet routes with one line for each gateway, followed by their conflicts.
func Routes(r api.Report) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SUBNET\tNETWORK\tGATEWAY\tADDRESS\tOPTIONS\tSTATE")
	for _, route := range r.Routes {
		for i, g := range route.Gateways {
			addr, options := "-", "masquerade"
			if g.Via.IsValid() {
				addr = g.Via.Addr().String()
			}
			if g.NoMasquerade {
				options = "no-masquerade"
			}
			if g.Inbound {
				options += ",inbound"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", route.Prefix, OneLine(cmp.Or(route.Network, "-")), gatewayName(g), addr, options, gatewayState(route, i))
		}
	}
	_ = w.Flush() // a strings.Builder does not fail
	for _, text := range routeConflicts(r) {
		fmt.Fprintln(&b, "WARNING:", OneLine(text))
	}
	return b.String()
}

// routeConflicts describes the routes that containers do not use.
func routeConflicts(r api.Report) (list []string) {
	for _, p := range problems.Abridge(problems.Of(r)) {
		if p.Code == problem.RouteUnused {
			list = append(list, p.Text)
		}
	}
	return list
}

func gatewayName(g network.Gateway) string { return OneLine(cmp.Or(g.Nickname, g.Peer.String())) }

func gatewayState(route network.Route, i int) string {
	g, state := route.Gateways[i], "standby"
	if i == 0 {
		state = "active"
	}
	if g.Doubt != "" {
		state += ", but " + g.Doubt
	}
	return OneLine(cmp.Or(g.Problem, state))
}

func describeGateways(route network.Route) string {
	var list []string
	for i, g := range route.Gateways {
		list = append(list, gatewayName(g)+": "+gatewayState(route, i))
	}
	return strings.Join(list, "; ")
}

func routeSummary(r api.Report) string {
	text := field("Service", "routes")
	listed, more := abridge(r.Routes, "route list")
	for _, route := range listed {
		text += field("Route", fmt.Sprintf("%s via %s", route, describeGateways(route)))
	}
	return text + more + trouble(append(routeProblems(r), routeConflicts(r)...)...)
}

// isHostInterface reports whether an attachment is the host's own membership in a named network.
func isHostInterface(att api.Attachment) bool {
	return strings.HasPrefix(att.ID, overlayip.HostNetworkPrefix)
}

// forwardsFor says whose connections an exposed host forwards between the overlay and other networks.
func forwardsFor(f api.FirewallStatus) string {
	if f.Inbound {
		return "for any machine into the default network; `weaver route restrict` ends that"
	}
	if f.Restricted {
		return "only for this host's containers, published ports and routes"
	}
	return "for any machine; `weaver route restrict` ends that"
}

// routeProblems describes the routes whose packets are refused.
func routeProblems(r api.Report) (list []string) {
	for _, route := range r.Routes {
		if len(route.Gateways) > 0 && route.Gateways[0].Problem != "" {
			list = append(list, fmt.Sprintf("route %s has no working gateway; %s", route, describeGateways(route)))
		}
	}
	return list
}
