package packet

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ippacket"
)

// The values of the ECN field, which is the lowest two bits of the traffic class (RFC 3168).
const (
	ECNMask = 3
	notECT  = 0 // the transport does not support ECN
	ect1    = 1
	CE      = 3 // congestion experienced
)

// TrafficClass returns DSCP and ECN of the IP packet in a frame.
func TrafficClass(frame []byte) (class uint8, ok bool) {
	at, v6, ok := ippacket.Find(frame)
	switch {
	case !ok:
		return 0, false
	case v6:
		return frame[at]<<4 | frame[at+1]>>4, true
	default:
		return frame[at+1], true
	}
}

// decapsulatedECN returns the ECN field of an inner packet after decapsulation. ok is false if the packet has to be dropped. RFC
// 6040, section 4.2.
func decapsulatedECN(inner, outer uint8) (_ uint8, ok bool) {
	switch {
	case inner == notECT:
		return notECT, outer != CE
	case inner == CE || outer == CE:
		return CE, true
	case outer == ect1:
		return ect1, true
	default:
		return inner, true
	}
}

// Decapsulate applies the ECN field of the outer header's traffic class to the IP packet in a
// frame. It returns false if the frame must be dropped.
func Decapsulate(frame []byte, outer uint8) bool {
	outer &= ECNMask
	if outer == notECT {
		return true
	}
	at, v6, ok := ippacket.Find(frame)
	if !ok {
		return true // no ECN field
	}
	if v6 {
		ecn, ok := decapsulatedECN(frame[at+1]>>4&ECNMask, outer)
		frame[at+1] = frame[at+1]&^(ECNMask<<4) | ecn<<4
		return ok
	}
	inner := frame[at+1]
	ecn, ok := decapsulatedECN(inner&ECNMask, outer)
	if ecn != inner&ECNMask {
		frame[at+1] = inner&^ECNMask | ecn
		field := frame[at+10 : at+12] // incremental update of the checksum, RFC 1624
		s := uint32(^binary.BigEndian.Uint16(field)) + uint32(^uint16(inner)) + uint32(frame[at+1])
		binary.BigEndian.PutUint16(field, checksum.Final(s))
	}
	return ok
}
