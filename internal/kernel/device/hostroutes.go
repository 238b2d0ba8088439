package device

import (
	"iter"
	"net/netip"
	"slices"
	"time"
)

// maxLookups limits the requests to the kernel for one subnet, on a host with very many routes.
const maxLookups = 256

// HostRouting describes how the host forwards packets outside the overlay.
type HostRouting struct {
	Forwarding, Forwarding6 bool
	// Routes are the routes of all tables. The kernel does not necessarily use them.
	Routes []HostRoute
	// Boundaries are the destinations of all routes and policy routing rules, including the host's own addresses.
	Boundaries []netip.Prefix
	// Lookup asks the kernel which route it selects for a packet. The result is zero if there is no route.
	Lookup func(from Ingress, to netip.Addr) (HostRoute, error)
}

// Ingress says where a forwarded packet enters the host. The zero value stands for the host's own packets.
type Ingress struct {
	Device string
	Source netip.Addr
}

// HostRoute is a route in any of the host's tables.
type HostRoute struct {
	Prefix   netip.Prefix
	OnLink   bool      // it has no gateway
	Usable   bool      // it does not discard packets, and its interface has a carrier
	Local    bool      // it leads to the host itself
	NextHops []NextHop // only in the result of a lookup
}

// A NextHop is the set of neighbours to which a route delivers packets: a router, or all machines in a subnet.
type NextHop struct {
	Link   int // the index of the interface
	Prefix netip.Prefix
	Own    netip.Addr // the host's own address in Prefix, or zero
	Router bool       // Prefix is the address of a router
}

// A Neighbour is an entry of the ARP table or of the IPv6 neighbour table.
type Neighbour struct {
	Addr netip.Addr
	// Resolved says that the MAC address is known. Otherwise the kernel is asking for it, or has given up.
	Resolved bool
	// MAC is the MAC address of a resolved neighbour, as text.
	MAC string
	// Age is the time since a resolved neighbour was last confirmed, or since the last attempt to resolve it.
	Age time.Duration
}

// Stand-ins for the Internet. They are only looked up, and no packet is sent there.
var internet, internet6 = netip.MustParsePrefix("8.0.0.0/7"), netip.MustParsePrefix("2000::/3")

// RoutesTo returns the usable routes that the kernel selects for the addresses in a subnet. For a prefix of
// length 0, it returns the routes that lead to the Internet.
func (h HostRouting) RoutesTo(from Ingress, subnet netip.Prefix) (list []HostRoute, err error) {
	exit := subnet.Bits() == 0
	if exit && subnet.Addr().Is4() {
		subnet = internet
	} else if exit {
		subnet = internet6
	}
	// The kernel treats all pieces with the same owner alike, so one lookup is enough for them.
	asked := map[netip.Prefix]bool{}
	for piece, owner := range Pieces(subnet, h.Boundaries) {
		if asked[owner] || exit && owner != subnet {
			continue
		}
		if asked[owner] = true; len(asked) > maxLookups {
			break
		}
		route, err := h.Lookup(from, piece.Addr())
		if err != nil {
			return nil, err
		}
		// The host keeps its own address in a subnet even if it has lost that subnet.
		ownAddress := route.Local && route.Prefix.Bits() > subnet.Bits()
		if route.Usable && !ownAddress && !slices.ContainsFunc(list, func(r HostRoute) bool { return r.Prefix == route.Prefix }) {
			list = append(list, route)
		}
	}
	return list, nil
}

// Pieces divides a subnet into the largest prefixes that contain no smaller cut. It yields each piece with its
// owner, which is the most specific cut that contains the piece, or the subnet if that is more specific.
func Pieces(subnet netip.Prefix, cuts []netip.Prefix) iter.Seq2[netip.Prefix, netip.Prefix] {
	return func(yield func(piece, owner netip.Prefix) bool) {
		divide(subnet.Masked(), subnet.Masked(), cuts, yield)
	}
}

func divide(p, owner netip.Prefix, cuts []netip.Prefix, yield func(piece, owner netip.Prefix) bool) bool {
	var inner []netip.Prefix
	for _, cut := range cuts {
		if cut.Masked() == p {
			owner = p
		} else if cut.Bits() > p.Bits() && p.Contains(cut.Addr()) {
			inner = append(inner, cut)
		}
	}
	if len(inner) == 0 {
		return yield(p, owner)
	}
	bytes := p.Addr().AsSlice()
	bytes[p.Bits()/8] |= 0x80 >> (p.Bits() % 8)
	upper, _ := netip.AddrFromSlice(bytes)
	return divide(netip.PrefixFrom(p.Addr(), p.Bits()+1), owner, inner, yield) &&
		divide(netip.PrefixFrom(upper, p.Bits()+1), owner, inner, yield)
}
