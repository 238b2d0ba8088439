package device

import (
	"errors"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// Offsets in struct rtmsg.
const routeLengthAt, routeTableAt, routeProtocolAt, routeTypeAt, routeFlagsAt = 1, 4, 5, 7, 8

// LocalRanges returns the prefixes that an administrator has made local with "ip route add local". The host accepts
// packets for them, although no device has such an address.
func LocalRanges() (ranges []netip.Prefix, err error) {
	routes, err := dumpRoutes(unix.RT_TABLE_LOCAL)
	if err != nil {
		return nil, failed(err, "listing local routes")
	}

	for _, r := range routes {
		addr, valid := netip.AddrFromSlice(nlmsg.After(unix.SizeofRtMsg, r).Get(unix.RTA_DST))
		if valid && isLocalRange(r) {
			ranges = append(ranges, netip.PrefixFrom(addr, int(r[routeLengthAt])))
		}
	}
	return ranges, nil
}

// dumpRoutes returns the IPv4 and IPv6 routes of a table, each as a struct rtmsg with its
// attributes. The result may have routes of other tables too.
func dumpRoutes(table byte) (routes [][]byte, err error) {
	c, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	_ = c.SetOption(netlink.GetStrictCheck, true) // without it, the kernel sends the other tables too

	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		request := make([]byte, unix.SizeofRtMsg)
		request[0] = family
		request[routeTableAt] = table
		messages, err := nlmsg.Request(c, unix.RTM_GETROUTE, netlink.Dump, request)
		if err != nil && !errors.Is(err, unix.ENOENT) { // a new namespace has no such table
			return nil, err
		}
		for _, m := range messages {
			routes = append(routes, m.Data)
		}
	}
	return routes, nil
}

// isLocalRange reports whether a message is about a local route that does not belong to a device's address.
func isLocalRange(route []byte) bool {
	if len(route) < unix.SizeofRtMsg || route[routeTypeAt] != unix.RTN_LOCAL || route[routeProtocolAt] == unix.RTPROT_KERNEL {
		return false
	}
	// A kernel without policy routing puts all IPv6 routes in the main table.
	return route[routeTableAt] == unix.RT_TABLE_LOCAL || route[routeTableAt] == unix.RT_TABLE_MAIN
}
