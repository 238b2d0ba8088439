// Package netmac defines the MAC addresses of the members of named networks.
//
// Such an address is 02:77 followed by the member's IPv4 address. Networks do not overlap, so the
// source address of a frame tells the receiver which network sent it, whatever the frame carries. The
// addresses for a whole IPv4 range are reserved, so a host can keep its other containers out of all
// networks without knowing which networks exist. See docs/protocol/networks.md.
package netmac

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// Prefix is the first two bytes of each address. It is locally administered and unicast.
var Prefix = [2]byte{0x02, 0x77}

// For returns the MAC address of the member with an IPv4 address.
func For(addr netip.Addr) net.HardwareAddr {
	a := addr.As4()
	return net.HardwareAddr{Prefix[0], Prefix[1], a[0], a[1], a[2], a[3]}
}

// Gateway returns the MAC address that the shared gateways of a network have on every host. subnet is
// the network's IPv4 subnet, or zero for the default network. The result contains the subnet's own
// address, which no member has, or 0.0.0.0.
func Gateway(subnet netip.Prefix) net.HardwareAddr {
	if !subnet.IsValid() {
		return For(netip.IPv4Unspecified())
	}
	return For(subnet.Masked().Addr())
}

// GatewayTable returns the name of the nftables table that translates the results of [Gateway] on a bridge.
func GatewayTable(bridge string) string { return "overweave-gateway-mac-" + bridge }

// Guest returns the default MAC address of the virtual machine behind a port of a host. The result is the
// same in every release. It is locally administered, and never starts with Prefix.
func Guest(host, port string) net.HardwareAddr {
	sum := sha256.Sum256([]byte(host + " " + port))
	sum[0] = sum[0]&0x78 | 0x06 // the ports' own addresses start with fe
	return sum[:6:6]
}

// Choose checks an attachment, and returns the MAC address that its interface must have. all is the range
// of all networks. subnet is the attachment's network, or zero for the default network, in which case the
// result is the requested address mac, which may be nil.
//
// A member may request any address with Prefix, and gets its own address instead. Programs that recreate a
// container copy the MAC address, although the IP address may change.
func Choose(all, subnet netip.Prefix, addrs []netip.Prefix, mac net.HardwareAddr) (net.HardwareAddr, error) {
	first := slices.IndexFunc(addrs, func(p netip.Prefix) bool { return subnet.Contains(p.Addr()) })
	switch {
	case !subnet.IsValid() && all.Contains(Addr(mac)):
		return nil, fmt.Errorf("MAC address %s is reserved for named networks", mac)
	case !subnet.IsValid() && slices.Equal(mac, Gateway(subnet)):
		return nil, fmt.Errorf("MAC address %s is reserved for the shared gateway", mac)
	case !subnet.IsValid():
		return mac, nil
	case subnet != subnet.Masked() || !all.Contains(subnet.Addr()) || subnet.Bits() < all.Bits():
		return nil, fmt.Errorf("network %s is not a subnet of %s", subnet, all)
	case first < 0:
		return nil, fmt.Errorf("a member of network %s needs an IPv4 address in the subnet", subnet)
	case mac != nil && !Addr(mac).IsValid():
		return nil, fmt.Errorf("the MAC address of a member identifies its network, and cannot be chosen; use %s", For(addrs[first].Addr()))
	}
	return For(addrs[first].Addr()), nil
}

// Addr reverses For. It returns the zero address if mac does not start with Prefix.
func Addr(mac []byte) netip.Addr {
	if len(mac) != 6 || [2]byte(mac) != Prefix {
		return netip.Addr{}
	}
	return netip.AddrFrom4([4]byte(mac[2:]))
}

// Block returns the first MAC address for an IPv4 subnet, and the mask of the bits that all of the
// subnet's MAC addresses share.
func Block(subnet netip.Prefix) (first, mask []byte) {
	return For(subnet.Masked().Addr()), append([]byte{0xff, 0xff}, net.CIDRMask(subnet.Bits(), 32)...)
}

// Table returns the name of the nftables tables that filter by these addresses on a bridge.
func Table(bridge string) string { return "overweave-networks-" + bridge }

// HostPrefix starts the names of the host's own interfaces in named networks, and HostPortPrefix the names of their
// bridge ports.
const HostPrefix, HostPortPrefix = "ow-", "vethwh"

// HostNames returns the names of the veth pair that connects the host to the network with an IPv4
// subnet: the bridge port, and the interface that has the host's addresses.
func HostNames(subnet netip.Prefix) (port, iface string) {
	id := hex.EncodeToString(subnet.Masked().Addr().AsSlice())
	return HostPortPrefix + id, HostPrefix + id
}

// Admits reports whether a frame may be delivered to a member of the network with an IPv4 subnet. If
// subnet is zero, the receiver is in the default network. all is the range of all networks. This is the
// decision that the rules of package checks make in the kernel.
func Admits(frame []byte, all, subnet netip.Prefix) bool {
	source := Addr(frame[6:12])
	if !subnet.IsValid() {
		return !all.Contains(source)
	}
	return subnet.Contains(source) || isQuery(frame)
}

// A Query describes one kind of the membership queries of package mesh/vswitch. These are the only frames
// from outside a network that its members receive, and containers cannot send them. Admits and the
// nftables rules both test these fields, so that they agree on malformed frames too.
type Query struct {
	Name      string
	EtherType uint16
	Fields    []Field
}

// A Field is a value at an offset in an IP packet. Only the bits in Mask count, unless Mask is nil.
type Field struct {
	Offset      int
	Value, Mask []byte
}

// Queries describes the IGMP query and the MLD query. Both are sent to a group.
var Queries = []Query{
	{"igmp", 0x0800, []Field{
		{Offset: 0, Value: []byte{0x46}},                           // with the router alert option
		{Offset: 6, Value: []byte{0, 0}, Mask: []byte{0x3f, 0xff}}, // not a fragment
		{Offset: 9, Value: []byte{2}},                              // IGMP
		{Offset: 12, Value: []byte{0, 0, 0, 0}},                    // the source address
		{Offset: 24, Value: []byte{0x11}},                          // a query
	}},
	{"mld", 0x86dd, []Field{
		{Offset: 6, Value: []byte{0}}, // a hop-by-hop header follows
		{Offset: 8, Value: Queriers.Addr().AsSlice()[:Queriers.Bits()/8]},
		{Offset: 40, Value: []byte{58, 0}}, // ICMPv6 follows after 8 bytes
		{Offset: 48, Value: []byte{130}},   // a query
	}},
}

func isQuery(frame []byte) bool {
	differs := func(f Field) bool { return !f.matches(frame[14:]) }
	return frame[0]&1 != 0 && slices.ContainsFunc(Queries, func(q Query) bool {
		return binary.BigEndian.Uint16(frame[12:]) == q.EtherType && !slices.ContainsFunc(q.Fields, differs)
	})
}

func (f Field) matches(packet []byte) bool {
	if len(packet) < f.Offset+len(f.Value) {
		return false
	}
	for i, b := range packet[f.Offset:][:len(f.Value)] {
		if f.Mask != nil {
			b &= f.Mask[i]
		}
		if b != f.Value[i] {
			return false
		}
	}
	return true
}

// Queriers contains the source addresses of the switches' MLD queries.
var Queriers = netip.MustParsePrefix("fe80::ffff:0:0:0/80")
