package nsrules

import (
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/internal/kernel/device"
)

// Route has the fields of balancer.Route, which documents them.
type Route struct {
	Prefix      netip.Prefix
	Via, Source netip.Addr
}

// A Conflict is a route that a namespace does not use, or uses only in part.
type Conflict struct {
	Route Route
	LAN   netip.Prefix // the subnet of the host that takes precedence; zero if the cause is inside the namespace
	Text  string       // a sentence whose subject is the client, such as "its own route to ..."
}

var defaultPrefixes = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}

// routing is the wanted routing of one namespace.
type routing struct {
	routes    []Route // sorted, with one route for each prefix
	lan       []netip.Prefix
	conflicts []Conflict // between the clients that share the namespace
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

// addRoute adds a route, unless the namespace already has a route for that prefix. Two networks may
// use the same prefix for different subnets, so only a default route may replace another network's
// route that has no gateway.
func (r *routing) addRoute(route Route) {
	i, found := findRoute(r.routes, route.Prefix)
	switch {
	case !found:
		r.routes = slices.Insert(r.routes, i, route)
	case route.Prefix.Bits() == 0 && !r.routes[i].Via.IsValid():
		r.routes[i] = route
	case route.Prefix.Bits() > 0 && route.Via != r.routes[i].Via:
		text := fmt.Sprintf("two of its networks have a route to %s; it uses the network of %s", route.Prefix, r.routes[i].Source)
		r.conflicts = append(r.conflicts, Conflict{Route: route, Text: text})
	}
}

// findRoute searches a sorted list for the route to dst, like [slices.BinarySearch].
func findRoute(routes []Route, dst netip.Prefix) (i int, found bool) {
	return slices.BinarySearchFunc(routes, dst, func(r Route, dst netip.Prefix) int { return r.Prefix.Compare(dst) })
}

// outranked returns the routes that the host's subnet lan overrides, at least in part, and the
// parts of lan where it does. The more specific prefix wins, and the host's subnet wins a tie.
func (r routing) outranked(lan netip.Prefix) (routes []Route, parts []netip.Prefix) {
	var specific []netip.Prefix
	for _, route := range r.routes {
		switch {
		case !route.Prefix.Overlaps(lan):
		case route.Prefix.Bits() > lan.Bits():
			specific = append(specific, route.Prefix)
		default:
			routes = append(routes, route)
		}
	}
	if len(routes) == 0 {
		return nil, nil
	}
	for piece, owner := range device.Pieces(lan, specific) {
		if owner == lan.Masked() {
			parts = append(parts, piece)
		}
	}
	return routes, parts
}

func (r routing) usesExit() bool {
	return slices.ContainsFunc(r.routes, func(route Route) bool { return route.Prefix.Bits() == 0 })
}

func (r routing) equal(other routing) bool {
	return slices.Equal(r.routes, other.routes) && slices.Equal(r.lan, other.lan)
}

// routeState caches the routes of a namespace.
type routeState struct {
	want    routing
	applied *routing           // nil if the kernel's routes are unknown
	links   map[netip.Addr]int // the index of the interface with each address, if that interface is up
	subnets []netip.Prefix     // of those addresses
	shadows []Conflict         // the routes of the client and of its host that take precedence over wanted routes
	kernel  kernelRouting      // valid while applied has routes

	// deleted holds the routes that the latest update has deleted without reading the kernel's state. The
	// watcher reads it concurrently, so that the notifications about them do not cause a verification.
	deleted atomic.Pointer[[]Route]
}

func (s *routeState) upToDate() bool { return s.applied != nil && s.applied.equal(s.want) }
