// Package ippacket parses the IP packets in Ethernet frames, and fragments or refuses those that are too long.
package ippacket

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
)

const (
	MaxIP         = 65535 // length of the longest IP packet
	IPv4MinHeader = 20
	IPv6Header    = 40
	MinIPv6MTU    = 1280

	protocolICMP   = 1
	ProtocolTCP    = 6
	ProtocolUDP    = 17
	protocolICMPv6 = 58

	flagDF     = 0x4000 // don't fragment
	FlagMF     = 0x2000 // more fragments
	OffsetMask = 0x1fff
)

// Find returns the offset of the IP header in a frame, skipping any VLAN tags. ok is false if the
// frame does not contain a complete IP header.
func Find(frame []byte) (at int, v6, ok bool) {
	switch etherType, at := ether.Payload(frame); etherType {
	case ether.TypeIPv4:
		return at, false, len(frame) >= at+IPv4MinHeader && frame[at]>>4 == 4
	case ether.TypeIPv6:
		return at, true, len(frame) >= at+IPv6Header && frame[at]>>4 == 6
	}
	return 0, false, false
}

// UDPPayload returns the bytes after the UDP header of a frame, or nil if the frame has no UDP
// header.
func UDPPayload(frame []byte) []byte {
	const udpHeader = 8
	at, v6, ok := Find(frame)
	switch ip := frame[min(at, len(frame)):]; {
	case ok && v6 && ip[6] == ProtocolUDP:
		at += IPv6Header
	case ok && !v6 && ip[9] == ProtocolUDP && binary.BigEndian.Uint16(ip[6:])&OffsetMask == 0:
		at += int(ip[0]&15) * 4
	default:
		return nil
	}
	return frame[min(at+udpHeader, len(frame)):]
}

// TagsLen returns the total length of the VLAN tags in a frame whose IP header starts at offset at.
func TagsLen(at int) int { return at - ether.HeaderLen }

func etherType(frame []byte) uint16 { return binary.BigEndian.Uint16(frame[ether.HeaderLen-2:]) }

// IsIPv6 reports whether a frame without VLAN tags has an IPv6 packet with a complete header.
func IsIPv6(frame []byte) bool {
	return len(frame) >= ether.HeaderLen+IPv6Header && etherType(frame) == ether.TypeIPv6 && frame[ether.HeaderLen]>>4 == 6
}

// IPv4 is an IPv4 packet with a valid header.
type IPv4 struct {
	packet []byte // the rest of the frame, padding included
	header int    // length of the header with options
}

// ParseIPv4 returns the IPv4 packet of a frame without VLAN tags. Its total length is not checked.
func ParseIPv4(frame []byte) (p IPv4, ok bool) {
	if len(frame) < ether.HeaderLen || etherType(frame) != ether.TypeIPv4 {
		return p, false
	}
	return parseIPv4At(frame, ether.HeaderLen)
}

// parseIPv4At returns the IPv4 packet at an offset.
func parseIPv4At(frame []byte, at int) (p IPv4, ok bool) {
	p.packet = frame[at:]
	if len(p.packet) < IPv4MinHeader {
		return p, false
	}
	p.header = int(p.packet[0]&15) * 4
	ok = p.packet[0]>>4 == 4 && p.header >= IPv4MinHeader && p.header <= len(p.packet)
	return p, ok
}

// DontFragment reports whether the don't-fragment bit is set.
func (p IPv4) DontFragment() bool { return DontFragment(p.packet) }

// DontFragment reports whether the don't-fragment bit is set in an IPv4 header.
func DontFragment(header []byte) bool { return header[6]&(flagDF>>8) != 0 }

// fragmentField returns the flags and the fragment offset.
func (p IPv4) fragmentField() uint16 { return binary.BigEndian.Uint16(p.packet[6:]) }

// payload returns the packet's payload without the frame's padding. Segmentation offload may set
// the total length to zero, in which case the payload is the rest of the frame.
func (p IPv4) payload() (b []byte, ok bool) {
	n := int(binary.BigEndian.Uint16(p.packet[2:]))
	if n == 0 {
		n = len(p.packet)
	}
	if n < p.header || n > len(p.packet) {
		return nil, false
	}
	return p.packet[p.header:n], true
}

// PutHeaderChecksum fills in the checksum of an IPv4 header.
func PutHeaderChecksum(h []byte) {
	binary.BigEndian.PutUint16(h[10:], 0)
	binary.BigEndian.PutUint16(h[10:], checksum.Final(checksum.Sum(h, 0)))
}
