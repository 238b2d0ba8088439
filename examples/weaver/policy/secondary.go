package policy

import (
	"net/netip"
	"slices"
)

// exempt reports whether policies ignore an endpoint; see [Endpoint.Secondary].
//
// A pod's owner can name its interfaces and choose their networks, but only the kubelet writes the pod's
// status. So the status has to show that the pod's own addresses belong to another network. Otherwise the
// owner could add an interface beside the primary interface, and reach the same pods without any rule.
func (s *State) exempt(e Endpoint) bool {
	pod := s.objects[e.Pod]
	if !e.Secondary || !describes(pod, e) || len(pod.Addrs) == 0 {
		return false
	}

	for _, id := range s.local[e.Pod] {
		sibling := s.endpoints[id]
		if describes(pod, sibling) && sibling.mayBePrimary(pod.Addrs) {
			return false
		}
	}
	return true
}

// mayBePrimary reports whether e may be the interface of a pod whose status has the given addresses.
func (e Endpoint) mayBePrimary(reported []netip.Addr) bool {
	if !e.Secondary {
		return true
	}

	// After a restart of the pod's sandbox, the status still has the previous address from the same subnet.
	return slices.ContainsFunc(reported, func(addr netip.Addr) bool {
		inSubnet := slices.ContainsFunc(e.Subnets, func(subnet netip.Prefix) bool { return subnet.Contains(addr) })
		return inSubnet || slices.Contains(e.Addrs, addr)
	})
}
