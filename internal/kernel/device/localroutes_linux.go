package device

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// SetLocalRoutes makes the host accept packets for IPv4 addresses that no device has. It removes
// the routes of earlier calls for the same bridge, even if another process has made those calls.
func SetLocalRoutes(bridge string, addrs []netip.Addr) (done Changes, err error) {
	link, err := linkByName(bridge)
	if errors.Is(err, ErrNoDevice) && len(addrs) == 0 {
		return nil, nil
	}
	if err != nil {
		return nil, failed(err, "device %s", bridge)
	}
	route := netlink.Route{
		LinkIndex: link.Attrs().Index, Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: unix.RT_SCOPE_HOST,
		Protocol: pinProtocol,
	}
	const fields = netlink.RT_FILTER_OIF | netlink.RT_FILTER_TABLE | netlink.RT_FILTER_PROTOCOL
	existing, err := complete(func() ([]netlink.Route, error) { return netlink.RouteListFiltered(netlink.FAMILY_V4, &route, fields) })
	if err != nil {
		return nil, failed(err, "listing local routes")
	}
	var errs []error
	present := map[netip.Addr]bool{}
	for _, r := range existing {
		addr := destination(r).Addr()
		present[addr] = true
		if !slices.Contains(addrs, addr) {
			route.Dst = r.Dst
			errs = append(errs, failed(netlink.RouteDel(&route), "removing the local route to %s", addr))
		}
	}
	for _, addr := range addrs {
		if present[addr] {
			continue
		}
		route.Dst = ipNet(netip.PrefixFrom(addr, addr.BitLen()))
		if err := netlink.RouteAppend(&route); err != nil {
			errs = append(errs, failed(err, "adding a local route to %s", addr))
			continue
		}
		done = append(done, "local route to "+addr.String())
	}
	return done, errors.Join(errs...)
}
