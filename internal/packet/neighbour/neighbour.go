// Package neighbour builds the ARP and neighbour discovery packets that announce or probe an address.
package neighbour

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
)

// ARPRequest returns an ARP request (RFC 826), which is gratuitous if sender and target are equal.
func ARPRequest(mac []byte, sender, target netip.Addr) []byte {
	const ethernet, request = 1, 1
	var p []byte
	p = binary.BigEndian.AppendUint16(p, ethernet)
	p = binary.BigEndian.AppendUint16(p, ether.TypeIPv4)
	p = append(p, 6, 4)
	p = binary.BigEndian.AppendUint16(p, request)
	return slices.Concat(p, mac, sender.AsSlice(), make([]byte, 6), target.AsSlice())
}

// Advertisement returns an unsolicited neighbour advertisement for addr (RFC 4861, section 7.2.6),
// as an IPv6 packet to all nodes. A node that clears the router flag is removed from its neighbours'
// lists of routers that they learned from router advertisements; static routes stay.
func Advertisement(mac []byte, addr netip.Addr) []byte {
	const (
		icmpv6                                              = 58
		neighbourAdvertisement, override, targetLinkAddress = 136, 0x20, 2
		hopLimit, sourceAt, checksumAt                      = 255, 8, 42
	)
	icmp := slices.Concat([]byte{neighbourAdvertisement, 0, 0, 0, override, 0, 0, 0}, addr.AsSlice(), []byte{targetLinkAddress, 1}, mac)
	p := slices.Concat([]byte{6 << 4, 0, 0, 0, 0, byte(len(icmp)), icmpv6, hopLimit},
		addr.AsSlice(), netip.IPv6LinkLocalAllNodes().AsSlice(), icmp)
	sum := checksum.Sum(p[sourceAt:], uint32(len(icmp)+icmpv6)) // with the pseudo-header
	binary.BigEndian.PutUint16(p[checksumAt:], checksum.Final(sum))
	return p
}
