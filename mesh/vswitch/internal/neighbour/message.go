// Package neighbour learns which MAC address claims each IP address from ARP (RFC 826) and neighbour
// discovery (RFC 4861), and decides whether a request has to be flooded. It has no sockets and
// no clock.
package neighbour

import (
	"encoding/binary"
	"net/netip"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	headerLen = 14
	arpLen    = 28
	ipv6Len   = 40
	ndLen     = 24 // a solicitation or an advertisement without options

	typeARP     = 0x0806
	typeIPv6    = 0x86dd
	protoICMPv6 = 58

	solicitation  = 135
	advertisement = 136
	flagOverride  = 0x20

	// arpEthernetIPv4 is the start of an ARP packet: the types and lengths of its addresses.
	arpEthernetIPv4 = "\x00\x01\x08\x00\x06\x04"
	arpRequest      = 1
)

var broadcast = overlay.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// A Message is the part of an ARP or neighbour discovery message that a [Table] needs.
type Message struct {
	// Source is the source address of the frame.
	Source overlay.MAC
	// Claim is the IP address that the sender says it has.
	Claim netip.Addr
	// Indirect is set if an ARP packet names another hardware address than Source, as some load
	// balancers and bonded interfaces do.
	Indirect bool
	// Target is the address that a broadcast ARP request or a multicast neighbour solicitation asks
	// for. It is invalid for other messages, including gratuitous ARP.
	Target netip.Addr
}

// Parse parses an Ethernet frame. It returns false for frames that claim no address, which includes
// the probes of duplicate address detection. It also ignores frames with VLAN tags, because each
// VLAN has its own addresses, and IPv6 link-local addresses.
func Parse(frame []byte) (m Message, ok bool) {
	if len(frame) < headerLen+arpLen {
		return m, false
	}
	switch p := frame[headerLen:]; binary.BigEndian.Uint16(frame[12:]) {
	case typeARP:
		m = parseARP(frame, p)
	case typeIPv6:
		if len(p) < ipv6Len+ndLen || p[6] != protoICMPv6 {
			return m, false
		}
		m.Claim = parseND(p)
		if icmp := p[ipv6Len:]; icmp[0] == solicitation && frame[0] == 0x33 && frame[1] == 0x33 {
			m.Target = netip.AddrFrom16([16]byte(icmp[8:24]))
		}
	default:
		return m, false
	}
	m.Source = overlay.MAC(frame[6:12])
	usable := m.Claim.IsGlobalUnicast() || m.Claim.Is4() && m.Claim.IsLinkLocalUnicast()
	return m, usable && !m.Claim.Is4In6() && m.Source[0]&1 == 0 && m.Source != overlay.MAC{}
}

func parseARP(frame, p []byte) (m Message) {
	if string(p[:6]) != arpEthernetIPv4 {
		return m
	}
	m.Claim = netip.AddrFrom4([4]byte(p[14:18]))
	m.Indirect = overlay.MAC(p[8:14]) != overlay.MAC(frame[6:12])
	target := netip.AddrFrom4([4]byte(p[24:28]))
	if binary.BigEndian.Uint16(p[6:]) == arpRequest && overlay.MAC(frame) == broadcast && target != m.Claim {
		m.Target = target
	}
	return m
}

// parseND returns the address whose neighbour cache entries an ICMPv6 packet would overwrite.
func parseND(p []byte) (claim netip.Addr) {
	const hopLimit = 255 // receivers ignore neighbour discovery with any other value
	icmp := p[ipv6Len:]
	switch {
	case p[7] != hopLimit || icmp[1] != 0:
	case icmp[0] == solicitation:
		claim = netip.AddrFrom16([16]byte(p[8:24]))
	case icmp[0] == advertisement && icmp[4]&flagOverride != 0: // proxies and anycast leave the flag clear
		claim = netip.AddrFrom16([16]byte(icmp[8:24]))
	}
	return claim
}
