// Package gateway6 defines the address of the shared gateway in each IPv6 subnet.
package gateway6

import (
	"encoding/binary"
	"net/netip"
)

// gatewayID is the interface ID of the shared IPv6 gateways, ffff:0:0:1. An allocated address has the
// name of a peer in that place, and no host has this name, because it is a multicast MAC address.
//
// The subnet's anycast address would be the obvious choice, but a guest that forwards packets takes
// that address for its own.
const gatewayID = 0xffff_0000_0000_0001

// Shared returns the shared gateway in the subnet of an IPv6 address. It returns zero for an
// IPv4 address, or if the subnet is smaller than a /64.
func Shared(addr netip.Prefix) netip.Prefix {
	if !addr.Addr().Is6() || addr.Bits() > 64 {
		return netip.Prefix{}
	}

	gateway := addr.Masked().Addr().As16()
	binary.BigEndian.PutUint64(gateway[8:], gatewayID)
	return netip.PrefixFrom(netip.AddrFrom16(gateway), addr.Bits())
}

// IsShared reports whether an address is the shared gateway of any IPv6 subnet.
func IsShared(addr netip.Addr) bool {
	return addr.Is6() && Shared(netip.PrefixFrom(addr, 64)).Addr() == addr
}
