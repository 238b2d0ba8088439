package device

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

var (
	multicast  = netip.MustParsePrefix("224.0.0.0/4")
	multicast6 = netip.MustParsePrefix("ff00::/8")
)

var everywhere = netip.MustParsePrefix("0.0.0.0/0")

// fallbackMetric is higher than the metrics of Podman's routes (100) and the kernel's default for IPv6 (1024).
// The interface's index is added to it, because two default routes must not have the same metric.
const fallbackMetric = 2000

// addRoutes adds the missing routes of a container.
func (at *attacher) addRoutes(containerEnd netlink.Link) error {
	for _, gateway := range []netip.Addr{at.Gateway, at.Gateway6} {
		if !gateway.IsValid() {
			continue
		}
		if err := at.addDefaultRoute(containerEnd, gateway); err != nil {
			return failed(err, "adding a default route via %s", gateway)
		}
	}
	if at.NoMulticastRoute {
		return nil
	}
	route := &netlink.Route{LinkIndex: containerEnd.Attrs().Index, Dst: ipNet(multicast), Scope: netlink.SCOPE_LINK}
	if err := at.addRoute(route); !errors.Is(err, unix.EEXIST) {
		return failed(err, "adding a route to %s", multicast)
	}
	return nil
}

func (at *attacher) addDefaultRoute(containerEnd netlink.Link, gateway netip.Addr) error {
	existing, err := gateways(containerEnd)
	if err != nil || slices.Contains(existing, gateway) { // with any metric
		return err
	}
	route := defaultRoute(containerEnd, gateway)
	if at.FallbackRoute {
		route.Priority = fallbackMetric + containerEnd.Attrs().Index
	}
	if err = at.addRoute(route); errors.Is(err, unix.EEXIST) {
		return ErrRouted
	}
	return err
}

// ReplaceGateway changes the gateway of the default route by the other end of a port in a container. It does nothing if the route has
// another gateway than old.
func ReplaceGateway(netns, port string, old, next netip.Addr) error {
	return failed(atContainerEnd(netns, port, func(containerEnd netlink.Link) error {
		routes, err := complete(func() ([]netlink.Route, error) { return netlink.RouteList(containerEnd, netlink.FAMILY_ALL) })
		i := slices.IndexFunc(routes, func(r netlink.Route) bool { return destination(r).Bits() == 0 && r.Gw.Equal(old.AsSlice()) })
		if err != nil || i < 0 {
			return err
		}
		route := defaultRoute(containerEnd, next)
		route.Priority = routes[i].Priority
		return netlink.RouteReplace(route)
	}), "changing the default route of the container behind %s to %s", port, next)
}

// defaultRoute returns a default route. It marks the gateway as on-link, because it may be outside of the container's subnet.
func defaultRoute(containerEnd netlink.Link, gateway netip.Addr) *netlink.Route {
	return &netlink.Route{
		LinkIndex: containerEnd.Attrs().Index, Dst: ipNet(netip.PrefixFrom(gateway, 0).Masked()), Gw: gateway.AsSlice(), Flags: int(netlink.FLAG_ONLINK),
	}
}

func (at *attacher) addRoute(route *netlink.Route) error {
	if err := netlink.RouteAdd(route); err != nil {
		return err
	}
	at.undo.add(func() error {
		return at.ns.Do(func() error {
			if err := netlink.RouteDel(route); !errors.Is(err, unix.ESRCH) { // the kernel may have removed it with its address
				return err
			}
			return nil
		})
	})
	return nil
}

// addSubnetRoute restores the route that the kernel adds with an address, if it was removed. It does nothing if the device is
// down.
func addSubnetRoute(link netlink.Link, addr netip.Prefix) (added bool, err error) {
	if addr.IsSingleIP() || link.Attrs().Flags&net.FlagUp == 0 {
		return false, nil
	}
	route := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: ipNet(addr.Masked())}
	found, err := complete(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(familyOf(addr.Addr()), route, netlink.RT_FILTER_OIF|netlink.RT_FILTER_DST)
	})
	if err != nil || len(found) > 0 {
		return false, err
	}
	route.Scope, route.Protocol, route.Src = netlink.SCOPE_LINK, unix.RTPROT_KERNEL, addr.Addr().AsSlice()
	if is6(addr) {
		route.Src, route.Priority = nil, 256 // as the kernel adds it, so that it goes with the address
	}
	err = netlink.RouteAdd(route)
	if errors.Is(err, unix.EEXIST) { // there is one by another device, which the administrator may have added
		return false, nil
	}
	return err == nil, err
}

// Gateways returns the gateways of the default routes by a device.
func Gateways(device string) ([]netip.Addr, error) { return listOf(device, "routes", gateways) }

func gateways(link netlink.Link) (list []netip.Addr, err error) {
	routes, err := complete(func() ([]netlink.Route, error) { return netlink.RouteList(link, netlink.FAMILY_ALL) })
	for _, r := range routes {
		gateway, ok := netip.AddrFromSlice(r.Gw)
		if ok && destination(r).Bits() == 0 {
			list = append(list, gateway.Unmap())
		}
	}
	return list, err
}
