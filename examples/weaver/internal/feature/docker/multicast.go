package docker

import (
	"cmp"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/internal/kernel/device"
)

// A program that joins a multicast group gets the interface of the group's route, so that route must exist before
// the container's first process. Only Docker can add it that early. But Docker joins a container's networks in random
// order, sets no metrics, and fails if a route exists already. An endpoint that takes precedence over an earlier
// endpoint therefore gets more specific routes, such as 224.0.0.0/5 and 232.0.0.0/5.

const (
	multicastBits = 4 // of 224.0.0.0/4
	// maxMulticastBits limits an endpoint to 64 routes. That is enough for seven networks in the worst order.
	maxMulticastBits = 10
)

// A multicastClaim is an endpoint's claim to the multicast route of its container. The zero value claims nothing.
type multicastClaim struct {
	option  driveropt.Multicast
	network string // the isolated network, or ""
	bits    int    // the prefix length of the endpoint's routes; zero if another endpoint takes precedence
}

// precedes orders claims by their option, and then by the network's name, so that all hosts choose the same network.
func (c multicastClaim) precedes(other multicastClaim) bool {
	return cmp.Or(cmp.Compare(other.option, c.option), cmp.Compare(c.network, other.network)) < 0
}

// routeBits returns the prefix length of the routes for a new claim, or zero. earlier are the claims of the other
// endpoints of a container that is starting. existing is the longest prefix of a multicast route in its namespace, or zero.
func (c multicastClaim) routeBits(earlier []multicastClaim, existing int) int {
	longest := 0
	for _, other := range earlier {
		if !c.precedes(other) {
			return 0
		}
		longest = max(longest, other.bits)
	}
	if existing > longest && c.option != driveropt.MulticastOn { // the container runs, and may be using that route
		return 0
	}
	longest = max(longest, existing)
	if longest >= maxMulticastBits {
		return 0
	}
	return max(multicastBits, longest+1)
}

// claimMulticast returns the destinations that Docker is to route via an endpoint. It thereby chooses
// which of a container's networks carries multicast.
func (n *network) claimMulticast(endpoint, netns string, option driveropt.Multicast) []netip.Prefix {
	port := plugin.HostPort(endpoint)
	id, _ := n.core.Ext().Endpoints.OfPort(port)
	claim := multicastClaim{option: option}
	claim.network, _ = n.core.Ext().Endpoints.NetworkOf(id)
	// The networks that are not isolated share one Ethernet, so a default would mix the groups of different projects.
	if option == driveropt.MulticastOff || option == driveropt.MulticastDefault && claim.network == "" {
		return nil
	}
	existing, _ := device.MulticastRoutes(netns) // before Docker 28, a starting container has no namespace yet
	longest := 0
	for _, route := range existing {
		if route.Bits() <= maxMulticastBits {
			longest = max(longest, route.Bits())
		}
	}
	// Docker joins the networks of one container one after the other.
	claim.bits = claim.routeBits(n.endpoints.claimsIn(netns), longest)
	n.endpoints.update(port, func(e *endpointState) { e.multicast = claim })
	return multicastPrefixes(claim.bits)
}

// multicastPrefixes divides 224.0.0.0/4 into prefixes of a length. It returns nil for the length zero.
func multicastPrefixes(bits int) (list []netip.Prefix) {
	if bits == 0 {
		return nil
	}
	for i := range 1 << (bits - multicastBits) {
		high := 224<<8 | i<<(16-bits)
		list = append(list, netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(high >> 8), byte(high)}), bits))
	}
	return list
}

// settleMulticast ends the claim of an endpoint whose container has started. An endpoint without routes gets a route with a
// high metric, which takes over if the container leaves the other network.
func (n *network) settleMulticast(port, netns string) error {
	if claim := n.endpoints.get(port).multicast; claim.option != driveropt.MulticastOff && claim.bits == 0 {
		if err := device.AddFallbackMulticastRoute(netns, port); err != nil {
			return err
		}
	}
	n.endpoints.update(port, func(e *endpointState) { e.multicast = multicastClaim{} })
	return nil
}
