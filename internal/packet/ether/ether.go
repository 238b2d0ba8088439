// Package ether finds the payload of an Ethernet frame, so that all parsers agree on what is behind its
// VLAN tags.
package ether

import "encoding/binary"

// Lengths in bytes.
const (
	HeaderLen = 14 // without VLAN tags
	TagLen    = 4
)

// EtherTypes.
const (
	TypeIPv4 = 0x0800
	TypeARP  = 0x0806
	TypeIPv6 = 0x86dd
	TypeVLAN = 0x8100 // IEEE 802.1Q
	TypeQinQ = 0x88a8 // IEEE 802.1ad
)

// EnvelopeHeader is the Ethernet header of the frames in which sessions cross relays. The EtherType is
// IEEE 802's first local experimental type.
const EnvelopeHeader = "\x02OWSE\x01" + "\x02OWSE\x02" + "\x88\xb5"

// MaxTags is the number of VLAN tags behind which Linux still finds a packet (VLAN_MAX_DEPTH). A
// sender's kernel therefore does not offload anything for a frame with more tags.
const MaxTags = 8

// Payload returns the EtherType behind a frame's VLAN tags, and the offset of the payload, which is at
// most len(frame). The type is 0 if the frame ends before it or has more than [MaxTags] tags.
func Payload(frame []byte) (etherType uint16, offset int) {
	for offset = HeaderLen; offset <= min(len(frame), HeaderLen+MaxTags*TagLen); offset += TagLen {
		etherType = binary.BigEndian.Uint16(frame[offset-2:])
		if etherType != TypeVLAN && etherType != TypeQinQ {
			return etherType, offset
		}
	}
	return 0, min(len(frame), HeaderLen)
}
