package device

import (
	"net/netip"

	"github.com/vishvananda/netlink"
)

// RemoveGateway removes the default routes via a gateway from the other end of a port in a container. It is no
// error if there is no such route.
func RemoveGateway(netns, port string, gateway netip.Addr) error {
	return failed(atContainerEnd(netns, port, func(containerEnd netlink.Link) error {
		routes, err := complete(func() ([]netlink.Route, error) { return netlink.RouteList(containerEnd, netlink.FAMILY_ALL) })
		for _, r := range routes {
			if err == nil && destination(r).Bits() == 0 && r.Gw.Equal(gateway.AsSlice()) {
				route := defaultRoute(containerEnd, gateway)
				route.Priority = r.Priority
				err = netlink.RouteDel(route)
			}
		}
		return err
	}), "removing the default route via %s from the container behind %s", gateway, port)
}
