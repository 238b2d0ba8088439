package overlayip

import (
	"net/netip"
	"slices"
)

// Has reports whether one of the prefixes has the address addr, whatever its prefix length.
func Has(list []netip.Prefix, addr netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Addr() == addr })
}

// Split returns the IPv4 and the IPv6 elements of a list, each in their original order.
func Split(list []netip.Prefix) (v4, v6 []netip.Prefix) {
	for _, p := range list {
		if p.Addr().Is6() {
			v6 = append(v6, p)
		} else {
			v4 = append(v4, p)
		}
	}
	return v4, v6
}

// HasVirtualAddresses reports whether the services in the subnet of an address can have virtual addresses. An IPv4
// subnet that is not inside the range belongs to another allocator, which could give any address to a workload.
func HasVirtualAddresses(addr, range4 netip.Prefix) bool {
	if addr.Addr().Is6() {
		return true
	}
	return range4.Contains(addr.Addr()) && addr.Bits() >= range4.Bits()
}
