package ippacket

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
)

const (
	prohibited                = 13   // ICMP code (RFC 1812, section 5.2.7.1)
	unreachable6, prohibited6 = 1, 1 // ICMPv6 type and code

	tcpHeader                 = 20
	flagSYN, flagRST, flagACK = 0x02, 0x04, 0x10
)

// AppendRefusal appends to b a frame that makes the call in frame fail at its sender: a reset for a TCP SYN, and the ICMP
// error "administratively prohibited" for other protocols, or if IPv6 extension headers hide the protocol. frame may be
// truncated after the transport header. ok is false if the packet must not be answered.
func AppendRefusal(b, frame []byte) (_ []byte, ok bool) {
	if len(frame) < ether.HeaderLen || frame[0]&groupBit != 0 || frame[6]&groupBit != 0 {
		return b, false
	}
	at, v6, ok := Find(frame)
	if !ok {
		return b, false
	}
	refuse := refuseIPv4
	if v6 {
		refuse = refuseIPv6
	}
	reply, ok := refuse(appendReplyHeader(b, frame[:at]), frame[at:])
	if !ok {
		return b, false
	}
	return reply, true
}

func refuseIPv4(b, packet []byte) (_ []byte, ok bool) {
	p, ok := parseIPv4At(packet, 0)
	switch {
	case !ok || !mayCauseICMP(p):
		return b, false
	case p.packet[9] != ProtocolTCP:
		return appendUnreachable(b, p, prohibited, 0), true
	}
	b = appendIPv4Reply(b, p.packet, ProtocolTCP, tcpHeader)
	return appendReset(b, p.packet[12:20], p.packet[p.header:])
}

func refuseIPv6(b, packet []byte) (_ []byte, ok bool) {
	switch {
	case !mayCauseICMPv6(packet):
		return b, false
	case packet[6] != ProtocolTCP:
		return appendICMPv6(b, packet, unreachable6, prohibited6, 0), true
	}
	b = appendIPv6Reply(b, packet, ProtocolTCP, tcpHeader)
	return appendReset(b, packet[8:IPv6Header], packet[IPv6Header:])
}

// appendReset appends the TCP header that refuses a SYN between two addresses. It acknowledges only the SYN and not any
// data, which a client accepts too (RFC 9293, section 3.10.7.3).
func appendReset(b, addrs, syn []byte) (_ []byte, ok bool) {
	if len(syn) < tcpHeader || syn[13]&(flagSYN|flagRST|flagACK) != flagSYN {
		return b, false
	}
	start := len(b)
	b = append(b, syn[2], syn[3], syn[0], syn[1], 0, 0, 0, 0)
	b = binary.BigEndian.AppendUint32(b, binary.BigEndian.Uint32(syn[4:])+1)
	b = append(b, tcpHeader/4<<4, flagRST|flagACK, 0, 0, 0, 0, 0, 0)
	pseudo := checksum.Sum(addrs, tcpHeader+ProtocolTCP)
	binary.BigEndian.PutUint16(b[start+16:], checksum.Final(checksum.Sum(b[start:], pseudo)))
	return b, true
}
