package uplinks

import (
	"net/netip"

	"github.com/vishvananda/netlink"
)

// lookUpHop asks the kernel how it routes a packet. from is zero for a socket that is not bound.
func lookUpHop(from, to netip.Addr) (hop firstHop, routed bool) {
	routes, err := netlink.RouteGetWithOptions(to.AsSlice(), &netlink.RouteGetOptions{SrcAddr: from.AsSlice()})
	if err != nil || len(routes) == 0 {
		return firstHop{}, false
	}

	gateway := routes[0].Gw
	if via, ok := routes[0].Via.(*netlink.Via); ok { // an IPv4 route with an IPv6 gateway
		gateway = via.Addr
	}

	addr, _ := netip.AddrFromSlice(gateway)
	return firstHop{device: routes[0].LinkIndex, gateway: addr.Unmap()}, true
}
