package v2

import (
	"encoding/binary"

	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// A self-test frame is a TCP segment over IPv4 in an Ethernet frame whose MAC addresses are zero.
// See section 4 of docs/protocol/fastdp2.md.
const (
	ipAt      = overlay.HeaderLen // offsets
	tcpAt     = ipAt + ipHeader
	payloadAt = tcpAt + tcpHeader

	ipHeader     = 20
	tcpHeader    = 20
	tcpChecksum  = 16 // offset in the header
	tcpACK       = 0x10
	dontFragment = 0x4000
	testTTL      = 64
	testPort     = 9 // discard, RFC 863
)

// Offsets that a network device needs to segment the frame of a self-test and to complete its checksums.
const (
	TestPayload        = payloadAt
	TestChecksumStart  = tcpAt
	TestChecksumOffset = tcpChecksum
)

// testAddress is the dummy address of IPv4, RFC 7600.
var testAddress = [4]byte{192, 0, 0, 8}

// testFrame returns a GSO frame such as a container would pass to its interface, and the payload
// size of each segment. The frame splits into two segments that fill the MTU. Its TCP checksum is
// partial: it covers only the pseudo header.
func testFrame(p Probe, mtu int) (frame []byte, segment int) {
	const headers = payloadAt - ipAt
	segment = min(mtu-headers, (link.MaxFrame-headers)/testParts)
	frame = make([]byte, payloadAt, payloadAt+testParts*segment)
	for part := range testParts {
		p.Part = byte(part + 1)
		frame = p.AppendTo(frame, segment)
	}
	binary.BigEndian.PutUint16(frame[12:], uint16(odp.TypeIPv4))
	ip, tcp := frame[ipAt:tcpAt], frame[tcpAt:]
	ip[0] = 0x45
	binary.BigEndian.PutUint16(ip[2:], uint16(len(frame)-ipAt))
	binary.BigEndian.PutUint16(ip[6:], dontFragment)
	ip[8], ip[9] = testTTL, odp.ProtoTCP
	copy(ip[12:], testAddress[:])
	copy(ip[16:], testAddress[:])
	binary.BigEndian.PutUint16(ip[10:], checksum.Final(checksum.Sum(ip, 0)))
	binary.BigEndian.PutUint16(tcp, testPort)
	binary.BigEndian.PutUint16(tcp[2:], testPort)
	tcp[12], tcp[13] = tcpHeader/4<<4, tcpACK
	binary.BigEndian.PutUint16(tcp[tcpChecksum:], ^checksum.Final(pseudoHeader(ip, len(tcp))))
	return frame, segment
}

// ParseTest parses a self-test segment. ok is false for any other frame. ParseTest does not verify
// the checksums; see [IsIntact].
func ParseTest(frame []byte) (p Probe, ok bool) {
	if len(frame) < payloadAt || !link.Unaddressed(frame) || odp.EtherType(binary.BigEndian.Uint16(frame[12:])) != odp.TypeIPv4 {
		return Probe{}, false
	}
	p, ok = parseAny(frame[payloadAt:])
	return p, ok && p.Kind == KindTest
}

// IsIntact reports whether the headers and the checksums of a segment are right.
func IsIntact(frame []byte) bool {
	ip, tcp := frame[ipAt:tcpAt], frame[tcpAt:]
	return ip[0] == 0x45 && ip[9] == odp.ProtoTCP && int(binary.BigEndian.Uint16(ip[2:])) == len(frame)-ipAt &&
		checksum.Final(checksum.Sum(ip, 0)) == 0 && checksum.Final(checksum.Sum(tcp, pseudoHeader(ip, len(tcp)))) == 0
}

// pseudoHeader returns the sum of the TCP pseudo header for an IPv4 header and a segment length.
func pseudoHeader(ip []byte, length int) uint32 {
	return checksum.Sum(ip[12:20], uint32(ip[9])+uint32(length))
}
