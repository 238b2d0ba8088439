package nsrules

import (
	"fmt"
	"net/netip"
	"slices"
)

// Route has the fields of balancer.Route, which documents them.
type Route struct {
	Prefix      netip.Prefix
	Via, Source netip.Addr
}

var defaultPrefixes = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}

// routing is the wanted routing of one namespace.
type routing struct {
	routes    []Route // sorted, with one route for each prefix
	lan       []netip.Prefix
	conflicts []string // between the clients that share the namespace
}

// add adds the routes of a client.
func (r *routing) add(c Client) {
	for _, route := range c.Routes {
		r.addRoute(route)
	}
	if r.usesExit() {
		for _, p := range defaultPrefixes {
			r.addRoute(Route{Prefix: p})
		}
	}
	if len(c.Routes) > 0 {
		r.lan = c.LAN
	}
}

// addRoute adds a route, unless the namespace has a route for that prefix. Two networks may mean different
// subnets by one prefix, so only exit routes stand in for each other.
func (r *routing) addRoute(route Route) {
	i, found := slices.BinarySearchFunc(r.routes, route, func(a, b Route) int { return a.Prefix.Compare(b.Prefix) })
	switch {
	case !found:
		r.routes = slices.Insert(r.routes, i, route)
	case route.Prefix.Bits() == 0 && !r.routes[i].Via.IsValid():
		r.routes[i] = route
	case route.Prefix.Bits() > 0 && route.Via != r.routes[i].Via:
		r.conflicts = append(r.conflicts, fmt.Sprintf("two of its networks have a route to %s; it uses the network of %s", route.Prefix, r.routes[i].Source))
	}
}

func (r routing) usesExit() bool {
	return slices.ContainsFunc(r.routes, func(route Route) bool { return route.Prefix.Bits() == 0 })
}

func (r routing) equal(other routing) bool {
	return slices.Equal(r.routes, other.routes) && slices.Equal(r.lan, other.lan)
}

// routeState is what the Engine knows about the routes in a namespace.
type routeState struct {
	want    routing
	applied *routing           // nil if the kernel's routes are unknown
	links   map[netip.Addr]int // the index of the interface with each address, if that interface is up
	subnets []netip.Prefix     // of those addresses
	shadows []string           // the client's own routes that take precedence over wanted routes
}

func (s *routeState) upToDate() bool { return s.applied != nil && s.applied.equal(s.want) }
