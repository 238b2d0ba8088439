package nft

import (
	"slices"

	"golang.org/x/sys/unix"
)

// The type and the code of the ICMP error "port unreachable".
const portUnreachable4, portUnreachable6 = 0x0303, 0x0104

// Refusals returns matches for the packets by which the kernel tells a client that a port is closed: an ICMP error for
// UDP, and a reset for TCP. If a rule drops them, the client repeats its request instead of failing. The rule
// must be in a table of the inet family, and run before NAT.
func (ip *IP) Refusals(port uint16) []Expr {
	const icmpHeader, portOffset = 8, 2
	const sequenceOffset, flagsOffset, resetAndACK = 4, 13, 0x14
	icmp, portUnreachable, ipHeader := byte(unix.IPPROTO_ICMP), uint16(portUnreachable4), uint32(20)
	if ip == IPv6 {
		icmp, portUnreachable, ipHeader = unix.IPPROTO_ICMPV6, portUnreachable6, 40
	}
	quotedPort := Transport(icmpHeader+ipHeader+portOffset, 2)
	return []Expr{
		slices.Concat(ip.Only(), Protocol.Is(icmp), Transport(0, 2).Is16(portUnreachable), quotedPort.Is16(port)),
		// Only the reset that refuses a connection has the sequence number 0 (RFC 9293, section 3.10.7.1).
		slices.Concat(ip.Only(), Protocol.Is(unix.IPPROTO_TCP), SourcePort.Is16(port),
			Transport(sequenceOffset, 4).Is(0, 0, 0, 0), Transport(flagsOffset, 1).Is(resetAndACK)),
	}
}

// RefusalStarts returns the values that [SourcePort] can have in the packets of [IP.Refusals], so that one lookup
// rules out nearly all other packets. ICMP has its type and code in the place of that port.
func RefusalStarts(port uint16) []uint16 {
	return []uint16{port, portUnreachable4, portUnreachable6}
}
