package check

import (
	"cmp"
	"context"
	"fmt"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/ipam/network"
)

// checkRoutes warns about subnet routes that would not survive a failover. checkReport covers the routes
// that have no gateway at all, and the containers that do not get their routes.
func checkRoutes(_ context.Context, _ *Config, r api.Report) (list []Result) {
	add := func(state State, format string, args ...any) {
		list = append(list, Result{Check: "routes", State: state, Text: status.OneLine(fmt.Sprintf(format, args...))})
	}
	name := func(g network.Gateway) string { return cmp.Or(g.Nickname, g.Peer.String()) }
	for _, route := range r.Routes {
		if len(route.Gateways) == 0 || route.Gateways[0].Problem != "" {
			continue
		}
		active := route.Gateways[0]
		if active.Doubt == "" {
			add(OK, "%s has the gateway %s", route, name(active))
		} else if active.Peer != r.Router.Name { // checkReport covers this host's own doubts
			add(Warning, "%s may not be able to serve the route %s: %s", name(active), route, active.Doubt)
		}
		for _, g := range route.Gateways[1:] {
			if reason := cmp.Or(g.Problem, g.Doubt); reason != "" {
				add(Warning, "%s cannot take over the route %s: %s", name(g), route, reason)
			}
			if g.NoMasquerade != active.NoMasquerade || g.Inbound != active.Inbound {
				add(Warning, "%s and %s have different options for the route %s", name(active), name(g), route)
			}
		}
	}
	return list
}
