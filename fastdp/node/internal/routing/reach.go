package routing

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/kernel/device"
)

// A reach says which kinds of routes the kernel selects for a subnet. A higher value is better. The values are stored.
//
// A default route takes over when a host loses its route to a subnet, although it rarely leads to that subnet. A
// gateway therefore compares its present reach with the best reach that it has had.
type reach int

const (
	reachNone     reach = iota
	reachInner          // only container bridges and single addresses inside the subnet, which come and go
	reachDefault        // a default route
	reachPartial        // specific routes for a part of the subnet, and a default route for the rest
	reachSpecific       // specific routes, and no default route
)

// reachOf classifies the routes that the kernel selects for a subnet, and returns the next hops of the best routes.
func reachOf(subnet netip.Prefix, selected []device.HostRoute, localSubnets func() ([]netip.Prefix, error)) (reach, []device.NextHop, error) {
	hops := map[reach][]device.NextHop{}
	for _, r := range selected {
		kind := reachSpecific
		switch {
		case r.Prefix.Bits() == 0 || subnet.Bits() == 0:
			kind = reachDefault
		case r.Prefix.Bits() > subnet.Bits():
			local, err := localSubnets()
			if err != nil {
				return reachNone, nil, err
			}
			if r.Prefix.IsSingleIP() || slices.ContainsFunc(local, func(p netip.Prefix) bool { return p.Masked() == r.Prefix }) {
				kind = reachInner
			}
		}
		hops[kind] = append(hops[kind], r.NextHops...)
	}
	has := func(kind reach) bool { _, found := hops[kind]; return found }
	switch {
	case has(reachSpecific) && has(reachDefault):
		return reachPartial, hops[reachSpecific], nil
	case has(reachSpecific):
		return reachSpecific, hops[reachSpecific], nil
	case has(reachDefault):
		return reachDefault, hops[reachDefault], nil
	case has(reachInner):
		return reachInner, nil, nil
	}
	return reachNone, nil, nil
}

// compare says whether a gateway has certainly or possibly lost a subnet, given the best reach that it has had.
func (now reach) compare(best reach) (problem, doubt string) {
	switch {
	case now == reachDefault && best == reachPartial:
		return "", "the route to a part of the subnet is gone"
	case now == reachNone, now < best && now < reachPartial:
		return "no route to the subnet", ""
	}
	return "", ""
}

// advance records the present reach. routes are all routes of the host.
//
// Release 0.5 sets Specific for any route that overlaps the subnet, such as the route of docker0. The flag proves
// that the host has lost the subnet only if no such route is left.
func (r *record) advance(now reach, routes []device.HostRoute) {
	overlaps := func(route device.HostRoute) bool { return route.Prefix.Bits() > 0 && route.Prefix.Overlaps(r.Prefix) }
	if r.Best == reachNone && r.Specific && !slices.ContainsFunc(routes, overlaps) {
		r.Best = reachSpecific
	}
	r.Best = max(r.Best, now)
	r.Specific = false
}
