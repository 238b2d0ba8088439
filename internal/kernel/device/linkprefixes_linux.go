package device

import (
	"encoding/binary"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// The shortest prefixes that can belong to a link. No registry hands out larger blocks to one
// network, so a shorter prefix, such as 0.0.0.0/1 or 2000::/3, stands for the internet.
const minLinkBits4, minLinkBits6 = 8, 16

// LinkPrefixes returns the prefixes of the host's neighbours, in any order and possibly with
// duplicates. It may omit private and link-local prefixes. The result has:
//
//   - the subnet or the point-to-point peer of each address, on any device;
//   - the destination of each route without a gateway, unless its device is a tunnel;
//   - the gateways that may be outside those prefixes.
//
// Only the routes of the main table count, because other tables apply only to selected packets.
func LinkPrefixes() ([]netip.Prefix, error) {
	prefixes, err := addressPrefixes()
	if err != nil {
		return nil, failed(err, "listing addresses")
	}
	routes, err := dumpRoutes(unix.RT_TABLE_MAIN)
	if err != nil {
		return nil, failed(err, "listing routes")
	}
	objects, err := dumpNexthops()
	if err != nil {
		return nil, failed(err, "listing nexthop objects")
	}

	byDevice := map[int][]netip.Prefix{}
	for _, data := range routes {
		r := parseLinkRoute(data, objects)
		prefixes = append(prefixes, r.gateways...)
		for _, index := range r.devices {
			byDevice[index] = append(byDevice[index], r.destination)
		}
	}

	for index, destinations := range byDevice {
		ok, err := hasNeighbours(index)
		if err != nil {
			return nil, failed(err, "device number %d", index)
		}
		if ok {
			prefixes = append(prefixes, destinations...)
		}
	}
	return prefixes, nil
}

// addressPrefixes returns the subnets and peers of the host's addresses. With the flag
// noprefixroute, or in a VRF, the main table has no route for them.
func addressPrefixes() (prefixes []netip.Prefix, err error) {
	addrs, err := complete(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	for _, a := range addrs {
		subnet := a.IPNet
		if a.Peer != nil {
			subnet = a.Peer
		}
		if p := prefixOf(subnet).Masked(); mayBePublicLink(p) {
			prefixes = append(prefixes, p)
		}
	}
	return prefixes, err
}

// hasNeighbours reports whether a device delivers packets straight to their destinations. A route
// through a tun, WireGuard or PPP device needs no gateway however far its destination is, so such a
// route says nothing about the link.
func hasNeighbours(index int) (bool, error) {
	link, err := netlink.LinkByIndex(index)
	if isMissingLink(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	// The kernel announces that a device is down before it has removed the device's routes.
	flags := link.Attrs().RawFlags
	return flags&unix.IFF_UP != 0 && flags&(unix.IFF_POINTOPOINT|unix.IFF_NOARP) == 0, nil
}

// mayBePublicLink reports whether a prefix can belong to a link, and may have public addresses.
// Container runtimes add private routes all the time, which should not cause any work.
func mayBePublicLink(p netip.Prefix) bool {
	const longestPrivateBlock = 16 // 192.168.0.0/16

	addr := p.Addr()
	switch {
	case !p.IsValid(), !addr.IsGlobalUnicast():
		return false
	case addr.IsPrivate() && p.Bits() >= longestPrivateBlock:
		return false
	case addr.Is4():
		return p.Bits() >= minLinkBits4
	}
	return p.Bits() >= minLinkBits6
}

// A linkRoute holds the parts of a route that matter for [LinkPrefixes].
type linkRoute struct {
	destination netip.Prefix
	devices     []int // the indexes of the devices that reach the destination without a gateway
	gateways    []netip.Prefix
}

func (r linkRoute) isEmpty() bool { return len(r.devices) == 0 && len(r.gateways) == 0 }

// parseLinkRoute decodes a struct rtmsg and its attributes.
func parseLinkRoute(data []byte, objects nexthops) (r linkRoute) {
	if len(data) < unix.SizeofRtMsg || data[routeTableAt] != unix.RT_TABLE_MAIN || data[routeTypeAt] != unix.RTN_UNICAST {
		return r
	}
	attrs := nlmsg.After(unix.SizeofRtMsg, data)
	addr, _ := netip.AddrFromSlice(attrs.Get(unix.RTA_DST)) // a default route has no destination
	r.destination = netip.PrefixFrom(addr, int(data[routeLengthAt]))
	isDefault := data[routeLengthAt] == 0

	for _, hop := range parseHops(data, objects) {
		if !hop.gateway.IsValid() {
			if hop.device != 0 && mayBePublicLink(r.destination) {
				r.devices = append(r.devices, hop.device)
			}
			continue
		}

		// Without the flag onlink, the kernel requires a direct route to the gateway, which
		// counts already. That route may lead through a tunnel, so the default gateway is added
		// regardless. Other routes are skipped, because a routing daemon changes them constantly.
		gateway := netip.PrefixFrom(hop.gateway, hop.gateway.BitLen())
		if (hop.onLink || isDefault) && mayBePublicLink(gateway) {
			r.gateways = append(r.gateways, gateway)
		}
	}
	return r
}

// A routeHop is one of the next hops of a route.
type routeHop struct {
	device  int
	gateway netip.Addr // zero if the route has no gateway
	onLink  bool
}

// parseHops returns the next hops in a complete struct rtmsg and its attributes.
func parseHops(data []byte, objects nexthops) (hops []routeHop) {
	attrs := nlmsg.After(unix.SizeofRtMsg, data)
	if id := attrs.Get(routeNexthopID).Int(); objects[id] != nil {
		return objects.resolve(id)
	}

	rest := attrs.Get(unix.RTA_MULTIPATH)
	if rest == nil {
		return []routeHop{{
			device:  attrs.Get(unix.RTA_OIF).Int(),
			gateway: parseGateway(attrs),
			onLink:  nlmsg.After(routeFlagsAt, data).Int()&unix.RTNH_F_ONLINK != 0,
		}}
	}

	const flagsAt, deviceAt = 2, 4 // in struct rtnexthop, which starts with its length
	for len(rest) >= unix.SizeofRtNexthop {
		size := int(binary.NativeEndian.Uint16(rest))
		if size < unix.SizeofRtNexthop || size > len(rest) {
			break
		}
		hops = append(hops, routeHop{
			device:  rest[deviceAt:].Int(),
			gateway: parseGateway(rest[unix.SizeofRtNexthop:size]),
			onLink:  rest[flagsAt]&unix.RTNH_F_ONLINK != 0,
		})
		rest = rest[size:]
	}
	return hops
}

// parseGateway returns the gateway in the attributes of a route or a next hop, or zero.
func parseGateway(attrs nlmsg.Value) netip.Addr {
	value := attrs.Get(unix.RTA_GATEWAY)
	if value == nil { // an IPv4 route may have an IPv6 gateway
		const familySize = 2 // in struct rtvia
		value = nlmsg.After(familySize, attrs.Get(unix.RTA_VIA))
	}

	gateway, _ := netip.AddrFromSlice(value)
	return gateway
}
