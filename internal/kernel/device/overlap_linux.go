package device

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
)

// Overlap describes a route of this host that overlaps with a range, or returns "" if there is no such route. It ignores
// default routes, routes via the named devices, and routes via a veth pair that leads to one of the named bridges.
func Overlap(r netip.Prefix, except ...string) (string, error) {
	routes, err := complete(func() ([]netlink.Route, error) { return netlink.RouteList(nil, familyOf(r.Addr())) })
	if err != nil {
		return "", failed(err, "listing routes")
	}
	for _, route := range routes {
		dst := destination(route)
		if toEverywhere(dst) || !dst.Overlaps(r) {
			continue
		}
		name := "no device"
		if link, err := netlink.LinkByIndex(route.LinkIndex); err == nil {
			if leadsToBridge(link, except) {
				continue
			}
			name = link.Attrs().Name
		}
		if !slices.Contains(except, name) {
			return fmt.Sprintf("%s by %s", dst, name), nil
		}
	}
	return "", nil
}

// leadsToBridge reports whether link is a veth device whose other end is a port of one of the bridges.
// A port that was created for a bridge still counts after that bridge has been deleted.
func leadsToBridge(link netlink.Link, bridges []string) bool {
	if link.Type() != "veth" || link.Attrs().NetNsID >= 0 {
		return false
	}
	port, err := netlink.LinkByIndex(link.Attrs().ParentIndex)
	if err != nil {
		return false
	}
	if owner, _ := describe(port).Made(); owner != "" && slices.Contains(bridges, owner) {
		return true
	}
	bridge, err := netlink.LinkByIndex(port.Attrs().MasterIndex)
	return err == nil && slices.Contains(bridges, bridge.Attrs().Name)
}

// toEverywhere reports whether a route is a default route or a part of one. VPNs override the default route by two halves,
// 0.0.0.0/1 and 128.0.0.0/1, or by more and smaller parts. No private network is as large as these parts: the largest are
// 10.0.0.0/8 and fc00::/7. All addresses of the IPv6 internet are in 2000::/3.
func toEverywhere(dst netip.Prefix) bool {
	if dst.Addr().Is4() {
		return dst.Bits() < 8
	}
	return dst.Bits() < 7
}
