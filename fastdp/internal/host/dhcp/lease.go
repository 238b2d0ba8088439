// Package dhcp answers the DHCPv4 requests of virtual machines (RFC 2131).
//
// Each guest has exactly one address, which was allocated before the guest started, so the server
// stores no leases. It reads requests from a packet socket on the guest's TAP device, which sees them
// before tc, the bridge and netfilter do, and it writes replies to the device past the tc filters.
// The filters of package gate can therefore drop all DHCP packets at the port.
package dhcp

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// ServerAddr returns the server's IP address, to which guests send their renewals. The host may have
// no address in a guest's network, so the server has a link-local address and answers ARP requests
// for it. Hosts never assign 169.254.0.0/24 to themselves (RFC 3927, section 2.1).
func ServerAddr() netip.Addr { return netip.AddrFrom4([4]byte{169, 254, 0, 67}) }

// ServerMAC returns the server's MAC address, which is locally administered. It is the same on every
// port and in every run, so a guest's ARP cache stays valid.
func ServerMAC() net.HardwareAddr { return net.HardwareAddr{0xfe, 0xff, 169, 254, 0, 67} }

// The lease times in seconds. A long lease keeps guests on the network while the daemon is stopped,
// and frequent renewals tell them about changed routes. Rebinding starts early because it is the
// fallback for clients that ignore the route to [ServerAddr].
const (
	leaseTime  = 7 * 24 * 60 * 60
	renewTime  = 5 * 60
	rebindTime = 10 * 60
)

// A Lease is the configuration of one guest. All addresses are IPv4 addresses.
type Lease struct {
	MAC      net.HardwareAddr // requests for other MAC addresses get no reply
	Addr     netip.Prefix     // with the prefix length of the subnet
	MTU      int
	Gateway  netip.Addr // optional
	Resolver netip.Addr // optional
	Domain   string     // the search domain; optional
	HostName string     // optional; see [HostName]
	Routes   []Route    // without the default route
}

// A Route leads to a subnet via a router on the guest's link.
type Route struct {
	Prefix netip.Prefix
	Via    netip.Addr
}

// FirstIPv4 returns the address that a guest with the given addresses leases, or zero.
func FirstIPv4(addrs []netip.Prefix) netip.Prefix {
	if i := slices.IndexFunc(addrs, func(p netip.Prefix) bool { return p.Addr().Is4() }); i >= 0 {
		return addrs[i]
	}
	return netip.Prefix{}
}

// configure adds the options that describe the network. It reports whether all routes fit.
func (l Lease) configure(o *options) (complete bool) {
	o.add(optSubnetMask, net.CIDRMask(l.Addr.Bits(), 32))
	o.add(optMTU, binary.BigEndian.AppendUint16(nil, uint16(l.MTU)))
	if l.Gateway.Is4() {
		o.add(optRouter, l.Gateway.AsSlice())
	}
	if l.Resolver.Is4() {
		o.add(optResolver, l.Resolver.AsSlice())
		if l.Domain != "" {
			o.add(optDomain, []byte(l.Domain))
			o.add(optSearch, encodeName(l.Domain))
		}
	}
	o.add(optHostName, []byte(l.HostName))
	// A long list is split into several options (RFC 3396). Each option holds whole routes, for the
	// sake of clients that do not concatenate options.
	var value []byte
	complete = true
	for _, r := range l.classlessRoutes() {
		route := r.encode()
		if len(value)+len(route) > maxOption {
			o.add(optRoutes, value)
			value = nil
		}
		complete = o.fits(len(value) + len(route))
		if !complete {
			break
		}
		value = append(value, route...)
	}
	o.add(optRoutes, value)
	return complete
}

// classlessRoutes returns the routes for option 121, starting with the most important routes. A client
// that understands this option ignores the router option (RFC 3442), so the list repeats the default
// route. A router outside the guest's subnet is preceded by an on-link route to that router.
func (l Lease) classlessRoutes() (list []Route) {
	addOnLink := func(addr netip.Addr) {
		r := Route{netip.PrefixFrom(addr, 32), netip.IPv4Unspecified()}
		if !l.Addr.Contains(addr) && !slices.Contains(list, r) {
			list = append(list, r)
		}
	}
	addOnLink(ServerAddr())
	for _, r := range slices.Concat([]Route{{netip.PrefixFrom(netip.IPv4Unspecified(), 0), l.Gateway}}, l.Routes) {
		if r.Via.Is4() && r.Prefix.Addr().Is4() {
			addOnLink(r.Via)
			list = append(list, r)
		}
	}
	return list
}

// encode returns the prefix length, the significant bytes of the prefix, and the router.
func (r Route) encode() []byte {
	bits := r.Prefix.Bits()
	return slices.Concat([]byte{byte(bits)}, r.Prefix.Masked().Addr().AsSlice()[:(bits+7)/8], r.Via.AsSlice())
}

// encodeName returns a domain in the wire format of DNS, as the search option requires (RFC 3397).
func encodeName(domain string) (b []byte) {
	for label := range strings.SplitSeq(domain, ".") {
		b = append(append(b, byte(len(label))), label...)
	}
	return append(b, 0)
}
