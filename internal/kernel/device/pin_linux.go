package device

import (
	"context"
	"errors"
	"hash/crc32"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// pinProtocol marks pinned routes. The number is not assigned in rtnetlink.h or by iproute2.
const pinProtocol = 83

// pinMetric tells the pinned routes of different bridges apart. It is high so that an operator's own
// route to the same address wins.
func pinMetric(bridge string) int { return 1<<20 + int(crc32.ChecksumIEEE([]byte(bridge))>>12) }

// PinRoutes keeps addresses on the underlay although they lie inside subnets that are routed to the
// bridge. Each such address gets a host route that copies the route it would take without the bridge.
// PinRoutes removes the routes of earlier calls that are no longer needed, even those of another
// process. Addresses to which there is no other route are skipped.
func PinRoutes(bridge string, subnets []netip.Prefix, addrs []netip.Addr) (done Changes, err error) {
	pinned, others, err := routesBeside(bridge)
	if err != nil {
		return nil, err
	}
	var errs []error
	for _, addr := range addrs {
		want, needed := pinFor(addr, subnets, others)
		if !needed {
			continue
		}
		want.Priority = pinMetric(bridge)
		have, exists := pinned[addr]
		delete(pinned, addr)
		if exists && have.LinkIndex == want.LinkIndex && have.Gw.Equal(want.Gw) && have.Src.Equal(want.Src) &&
			slices.EqualFunc(have.MultiPath, want.MultiPath, func(a, b *netlink.NexthopInfo) bool { return a.LinkIndex == b.LinkIndex && a.Gw.Equal(b.Gw) }) {
			continue
		}
		err := netlink.RouteReplace(&want)
		if errs = append(errs, failed(err, "adding an underlay route to %s", addr)); err == nil {
			done = append(done, "underlay route to "+addr.String())
		}
	}
	for addr, route := range pinned {
		route.Flags &= unix.RTNH_F_ONLINK
		if err := netlink.RouteDel(&route); !errors.Is(err, unix.ESRCH) {
			errs = append(errs, failed(err, "removing the underlay route to %s", addr))
		}
	}
	return done, errors.Join(errs...)
}

// routesBeside returns the bridge's pinned routes, and the other unicast routes of the main table
// that do not lead via the bridge.
func routesBeside(bridge string) (pinned map[netip.Addr]netlink.Route, others []netlink.Route, err error) {
	index := -1
	if link, err := linkByName(bridge); err == nil {
		index = link.Attrs().Index
	}
	routes, err := complete(func() ([]netlink.Route, error) { return netlink.RouteList(nil, netlink.FAMILY_ALL) })
	pinned = map[netip.Addr]netlink.Route{}
	for _, r := range routes {
		switch {
		case r.Family != netlink.FAMILY_V4 && r.Family != netlink.FAMILY_V6: // such as MPLS
		case r.Protocol == pinProtocol && r.Priority == pinMetric(bridge):
			pinned[destination(r).Addr()] = r
		case r.Type == unix.RTN_UNICAST && r.LinkIndex != index:
			others = append(others, r)
		}
	}
	return pinned, others, failed(err, "listing routes")
}

// pinFor returns the host route that an address needs, if one of the subnets would capture it.
func pinFor(addr netip.Addr, subnets []netip.Prefix, routes []netlink.Route) (pin netlink.Route, needed bool) {
	bits := -1
	var best netlink.Route
	for _, r := range routes {
		if dst := destination(r); dst.Contains(addr) && (dst.Bits() > bits || dst.Bits() == bits && r.Priority < best.Priority) {
			best, bits = r, dst.Bits()
		}
	}
	captures := func(subnet netip.Prefix) bool { return subnet.Contains(addr) && subnet.Bits() >= bits }
	if bits < 0 || !slices.ContainsFunc(subnets, captures) {
		return pin, false
	}
	for _, hop := range best.MultiPath {
		hop.Flags &= unix.RTNH_F_ONLINK // the kernel rejects the flags that it reports, such as linkdown
	}
	return netlink.Route{
		Dst: ipNet(netip.PrefixFrom(addr, addr.BitLen())), Protocol: pinProtocol, Scope: best.Scope, Flags: best.Flags & unix.RTNH_F_ONLINK,
		LinkIndex: best.LinkIndex, Gw: best.Gw, Via: best.Via, MultiPath: best.MultiPath, Src: best.Src, MTU: best.MTU,
	}, true
}

func destination(r netlink.Route) netip.Prefix {
	if r.Dst == nil {
		return everywhere
	}
	return prefixOf(r.Dst)
}

// DefaultGateways returns the gateways of the host's default routes, except those via the bridge.
func DefaultGateways(bridge string) (list []netip.Addr, err error) {
	_, routes, err := routesBeside(bridge)
	for _, r := range routes {
		if !toEverywhere(destination(r)) {
			continue
		}
		for _, hop := range append(r.MultiPath, &netlink.NexthopInfo{Gw: r.Gw}) {
			if gateway, ok := netip.AddrFromSlice(hop.Gw); ok {
				list = append(list, gateway.Unmap())
			}
		}
	}
	return list, err
}

// arpWait is how long Answers waits for replies. It covers a round trip between continents.
const arpWait = 300 * time.Millisecond

// Answers returns the MAC addresses of those IP addresses that answer ARP requests or neighbour
// solicitations on a device. It blocks for up to 300 ms.
func Answers(ctx context.Context, device string, addrs []netip.Addr) (found map[netip.Addr]net.HardwareAddr, err error) {
	link, err := linkByName(device)
	if err != nil {
		return nil, failed(err, "device %s", device)
	}
	index := link.Attrs().Index
	for _, addr := range addrs {
		if err := netlink.NeighSet(&netlink.Neigh{LinkIndex: index, IP: addr.AsSlice(), Flags: netlink.NTF_USE}); err != nil {
			return nil, failed(err, "resolving %s on %s", addr, device)
		}
	}
	const valid = netlink.NUD_REACHABLE | netlink.NUD_STALE | netlink.NUD_DELAY | netlink.NUD_PROBE | netlink.NUD_PERMANENT
	for _, wait := range []time.Duration{0, arpWait / 10, arpWait - arpWait/10} {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		neighbours, err := complete(func() ([]netlink.Neigh, error) { return netlink.NeighList(index, netlink.FAMILY_ALL) })
		if err != nil {
			return nil, failed(err, "listing the neighbours of %s", device)
		}
		found = map[netip.Addr]net.HardwareAddr{}
		for _, n := range neighbours {
			if addr, _ := netip.AddrFromSlice(n.IP); n.State&valid != 0 && slices.Contains(addrs, addr.Unmap()) {
				found[addr.Unmap()] = n.HardwareAddr
			}
		}
		if len(found) == len(addrs) {
			break
		}
	}
	return found, nil
}
