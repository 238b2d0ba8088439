package ippacket

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
)

const (
	groupBit               = 1 // in the first byte of a MAC address
	icmpHeader             = 8
	icmpTTL                = 64
	destinationUnreachable = 3   // ICMP type
	fragmentationNeeded    = 4   // ICMP code
	packetTooBig           = 2   // ICMPv6 type
	firstICMPv6Info        = 128 // lower ICMPv6 types are errors
)

// AppendTooBig appends to b a frame with the ICMP error that reports mtu to the sender of frame:
// "fragmentation needed" for IPv4 (RFC 1191; section 12 of docs/protocol/weavenet-sleeve.md), or
// "packet too big" for IPv6 (RFC 4443, section 3.2). ok is false if the packet must not cause an
// ICMP error.
func AppendTooBig(b, frame []byte, mtu int) (_ []byte, ok bool) {
	if len(frame) < ether.HeaderLen || frame[0]&groupBit != 0 || frame[6]&groupBit != 0 {
		return b, false
	}
	at, v6, ok := Find(frame)
	if !ok {
		return b, false
	}
	mtu -= TagsLen(at)
	if v6 {
		if !mayCauseICMPv6(frame[at:]) {
			return b, false
		}
		return appendICMPv6(appendReplyHeader(b, frame[:at]), frame[at:], packetTooBig, 0, mtu), true
	}
	p, ok := parseIPv4At(frame, at)
	if !ok || !mayCauseICMP(p) {
		return b, false
	}
	return appendUnreachable(appendReplyHeader(b, frame[:at]), p, fragmentationNeeded, mtu), true
}

// appendReplyHeader appends an Ethernet header with swapped addresses and the same VLAN tags.
func appendReplyHeader(b, header []byte) []byte {
	b = append(b, header[6:12]...)
	b = append(b, header[0:6]...)
	return append(b, header[12:]...)
}

// mayCauseICMP reports whether a packet may cause an ICMP error (RFC 1122, section 3.2.2). The
// packet must not be an ICMP error itself or a non-initial fragment, and both of its addresses must
// be unicast.
func mayCauseICMP(p IPv4) bool {
	if p.fragmentField()&OffsetMask != 0 || len(p.packet) < p.header+8 {
		return false
	}
	if p.packet[9] == protocolICMP {
		switch p.packet[p.header] {
		case 3, 4, 5, 11, 12: // ICMP error types
			return false
		}
	}
	src, dst := p.packet[12:16], p.packet[16:20]
	return isUnicast(src) && isUnicast(dst)
}

func isUnicast(addr []byte) bool { return addr[0] != 0 && addr[0] < 224 }

// appendIPv4Reply appends the header of a reply to an IPv4 packet. length is the length of the reply's payload.
func appendIPv4Reply(b, packet []byte, protocol byte, length int) []byte {
	start := len(b)
	b = append(b, 0x45, packet[1])
	b = binary.BigEndian.AppendUint16(b, uint16(IPv4MinHeader+length))
	b = append(b, 0, 0, 0, 0, icmpTTL, protocol, 0, 0)
	b = append(b, packet[16:20]...)
	b = append(b, packet[12:16]...)
	PutHeaderChecksum(b[start:])
	return b
}

// appendUnreachable appends an ICMP error of the type "destination unreachable". mtu is 0 unless the code reports an MTU.
func appendUnreachable(b []byte, p IPv4, code byte, mtu int) []byte {
	quote := p.packet[:p.header+8]
	b = appendIPv4Reply(b, p.packet, protocolICMP, icmpHeader+len(quote))
	start := len(b)
	b = append(b, destinationUnreachable, code, 0, 0, 0, 0)
	b = binary.BigEndian.AppendUint16(b, uint16(mtu))
	b = append(b, quote...)
	binary.BigEndian.PutUint16(b[start+2:], checksum.Final(checksum.Sum(b[start:], 0)))
	return b
}

// mayCauseICMPv6 reports whether an IPv6 packet may cause an ICMPv6 error (RFC 4443, section 2.4).
// It does not parse extension headers.
func mayCauseICMPv6(packet []byte) bool {
	src, dst := packet[8:24], packet[24:40]
	if src[0] == 0xff || dst[0] == 0xff || [16]byte(src) == [16]byte{} {
		return false
	}
	return packet[6] != protocolICMPv6 || len(packet) > IPv6Header && packet[IPv6Header] >= firstICMPv6Info
}

// appendIPv6Reply is like appendIPv4Reply for IPv6.
func appendIPv6Reply(b, packet []byte, protocol byte, length int) []byte {
	b = append(b, 0x60, 0, 0, 0)
	b = binary.BigEndian.AppendUint16(b, uint16(length))
	b = append(b, protocol, icmpTTL)
	b = append(b, packet[24:40]...)
	return append(b, packet[8:24]...)
}

// appendICMPv6 appends an ICMPv6 error. mtu is 0 unless the type reports an MTU.
func appendICMPv6(b, packet []byte, kind, code byte, mtu int) []byte {
	quote := packet[:min(len(packet), MinIPv6MTU-IPv6Header-icmpHeader)]
	length := icmpHeader + len(quote)
	b = appendIPv6Reply(b, packet, protocolICMPv6, length)
	pseudo := checksum.Sum(packet[8:IPv6Header], uint32(length)+protocolICMPv6)

	start := len(b)
	b = append(b, kind, code, 0, 0)
	b = binary.BigEndian.AppendUint32(b, uint32(mtu))
	b = append(b, quote...)
	binary.BigEndian.PutUint16(b[start+2:], checksum.Final(checksum.Sum(b[start:], pseudo)))
	return b
}
