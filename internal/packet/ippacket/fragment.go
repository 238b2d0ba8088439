package ippacket

import "encoding/binary"

// minFrame is the minimum length of an Ethernet frame without its checksum. Shorter fragments are
// padded.
const minFrame = 60

// A Fragmenter splits an IPv4 packet into fragments (RFC 791; section 13 of
// docs/protocol/weavenet-sleeve.md).
type Fragmenter struct {
	frame  []byte
	at     int // offset of the packet in the frame
	ip     IPv4
	rest   []byte // remaining payload
	offset uint16 // fragment offset of rest in units of 8 bytes, plus the packet's flags
	size   int    // payload of each fragment, a multiple of 8
}

// NewFragmenter returns a Fragmenter for the packet in a frame. mtu applies to untagged frames, so
// VLAN tags reduce the fragment size. ok is false if the packet is not IPv4, its length is
// inconsistent, or its header leaves no room for payload.
func NewFragmenter(frame []byte, mtu int) (f Fragmenter, ok bool) {
	at, v6, ok := Find(frame)
	if !ok || v6 {
		return f, false
	}
	ip, ok := parseIPv4At(frame, at)
	if !ok {
		return f, false
	}
	payload, ok := ip.payload()
	size := (mtu - TagsLen(at) - ip.header) &^ 7
	f = Fragmenter{frame: frame, at: at, ip: ip, rest: payload, offset: ip.fragmentField(), size: size}
	ok = ok && f.size > 0 && int(f.offset&OffsetMask)*8+len(payload) <= MaxIP
	return f, ok
}

// AppendNext appends a frame with the next fragment to b. If no fragment remains, it returns b
// unchanged and more is false.
func (f *Fragmenter) AppendNext(b []byte) (_ []byte, more bool) {
	if f.rest == nil {
		return b, false
	}
	start, header := len(b), f.at+f.ip.header
	n, offset := len(f.rest), f.offset
	if n > f.size {
		n, offset = f.size, offset|FlagMF
	}
	b = append(b, f.frame[:header]...)
	b = append(b, f.rest[:n]...)
	h := b[start+f.at : start+header]
	binary.BigEndian.PutUint16(h[2:], uint16(f.ip.header+n))
	binary.BigEndian.PutUint16(h[6:], offset)
	PutHeaderChecksum(h)
	if short := minFrame - (len(b) - start); short > 0 {
		b = append(b, make([]byte, short)...)
	}
	f.offset += uint16(n / 8)
	f.rest = f.rest[n:]
	if len(f.rest) == 0 {
		f.rest = nil
	}
	return b, true
}
