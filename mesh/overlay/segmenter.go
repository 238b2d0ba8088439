package overlay

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
)

const (
	protoTCP   = 6
	protoUDP   = 17
	tcpMin     = 20
	udpHeader  = 8
	tcpFlags   = 13 // offset
	tcpFIN     = 0x01
	tcpPSH     = 0x08
	tcpCWR     = 0x80
	maxPayload = 1 << 16
)

// Segmenter splits a GSO frame into ordinary frames (RFC 9293, RFC 768). It is not safe for concurrent use.
type Segmenter struct {
	frame    []byte
	header   int // length of the headers that each segment repeats; the whole frame if it is not a GSO frame
	ip       int // offset of the IP header
	l4       int // offset of the TCP or UDP header
	v6       bool
	protocol uint8
	size     int    // payload of a segment
	pseudo   uint32 // sum of the pseudo header without the length

	done  int // payload bytes of the segments so far
	index int // number of segments so far
	ended bool
}

// NewSegmenter returns a Segmenter for a frame, or ErrSegments if s does not describe the frame. The frame
// must not change until the last segment has been written.
func NewSegmenter(frame []byte, s Segments) (g Segmenter, err error) {
	if !g.init(frame, s) {
		err = ErrSegments
	}
	return g, err
}

// Ended returns an exhausted Segmenter, whose NextLen is 0. It serves as an initial value.
func Ended() Segmenter { return Segmenter{ended: true} }

// init prepares a zero Segmenter for a frame, and reports whether the layout describes the frame.
func (s *Segmenter) init(frame []byte, layout Segments) bool {
	s.frame, s.header = frame, len(frame)
	switch layout.Protocol {
	case TCP4, TCP6:
		s.protocol = protoTCP
	case UDP4, UDP6:
		s.protocol = protoUDP
	default:
		return layout.Protocol == 0
	}

	s.v6 = layout.Protocol == TCP6 || layout.Protocol == UDP6
	s.l4 = int(layout.Transport)
	s.size = int(layout.Size)
	return s.parse()
}

// HeaderLen returns the length of the headers of each segment, in bytes.
func (s *Segmenter) HeaderLen() int { return s.header }

// parse finds the headers.
func (s *Segmenter) parse() bool {
	var etherType uint16
	etherType, s.ip = ether.Payload(s.frame)
	ipMin, version, ipType := 20, byte(4), uint16(ether.TypeIPv4)
	if s.v6 {
		ipMin, version, ipType = 40, 6, ether.TypeIPv6
	}
	minL4 := tcpMin
	if s.protocol == protoUDP {
		minL4 = udpHeader
	}
	if etherType != ipType || s.l4 < s.ip+ipMin || s.l4+minL4 > len(s.frame) || s.frame[s.ip]>>4 != version {
		return false
	}
	s.header = s.l4 + minL4
	if s.protocol == protoTCP {
		s.header = s.l4 + int(s.frame[s.l4+12]>>4)*4
	}
	if s.header < s.l4+minL4 || s.header > len(s.frame) || s.size == 0 || len(s.frame)-s.header > maxPayload {
		return false
	}
	return s.parsePseudo()
}

// parsePseudo checks the IP header, and computes the common part of the pseudo header sum.
func (s *Segmenter) parsePseudo() bool {
	ip := s.frame[s.ip:s.l4]
	if s.v6 {
		s.pseudo = checksum.Sum(ip[8:40], uint32(s.protocol))
		return s.checkChain(ip)
	}
	if int(ip[0]&15)*4 != len(ip) || ip[9] != s.protocol {
		return false
	}
	s.pseudo = checksum.Sum(ip[12:20], uint32(s.protocol))
	return true
}

// checkChain checks that only extension headers precede the TCP or UDP header of an IPv6 packet. The header of
// a tunnel would have a length field that nothing updates.
func (s *Segmenter) checkChain(ip []byte) bool {
	const hopByHop, routing, options = 0, 43, 60
	next, at := ip[6], 40
	for at+8 <= len(ip) && (next == hopByHop || next == routing || next == options) {
		next, at = ip[at], at+(int(ip[at+1])+1)*8
	}
	if next != s.protocol || at != len(ip) {
		return false
	}
	return true
}

// NextLen returns the length of the next segment's frame, or 0 after the last segment.
func (s *Segmenter) NextLen() int {
	if s.ended {
		return 0
	}
	return s.header + min(s.size, len(s.frame)-s.header-s.done)
}

// Next writes the next segment to dst, which must have room for NextLen bytes. NextLen must not be 0.
func (s *Segmenter) Next(dst []byte) {
	copy(dst, s.frame[:s.header])
	n := s.NextLen() - s.header
	copy(dst[s.header:], s.frame[s.header+s.done:][:n])
	last := s.header+s.done+n == len(s.frame)
	if s.size > 0 {
		s.patch(dst[:s.header+n], last)
		s.checksum(dst[:s.header+n])
	}
	s.advance(n)
}

// Skip skips the next segment.
func (s *Segmenter) Skip() { s.advance(s.NextLen() - s.header) }

func (s *Segmenter) advance(n int) {
	s.done += n
	s.index++
	s.ended = s.header+s.done == len(s.frame) || s.index == maxPayload
}

// patch updates the headers of the current segment, except for the TCP or UDP checksum. The frame may also
// hold the payload of several segments.
func (s *Segmenter) patch(segment []byte, last bool) {
	ip, l4 := segment[s.ip:s.l4], segment[s.l4:]
	if s.v6 {
		binary.BigEndian.PutUint16(ip[4:], uint16(len(segment)-s.ip-40))
	} else {
		binary.BigEndian.PutUint16(ip[2:], uint16(len(segment)-s.ip))
		binary.BigEndian.PutUint16(ip[4:], binary.BigEndian.Uint16(ip[4:])+uint16(s.index))
		putHeaderChecksum(ip)
	}
	if s.protocol == protoTCP {
		s.patchTCP(l4, last)
	} else {
		binary.BigEndian.PutUint16(l4[4:], uint16(len(l4)))
	}
}

func (s *Segmenter) patchTCP(tcp []byte, last bool) {
	binary.BigEndian.PutUint32(tcp[4:], binary.BigEndian.Uint32(tcp[4:])+uint32(s.done))
	if !last {
		tcp[tcpFlags] &^= tcpFIN | tcpPSH
	}
	if s.index > 0 {
		tcp[tcpFlags] &^= tcpCWR
	}
}

// ChecksumOffset returns the offset of the checksum in the TCP or UDP header.
func (s *Segmenter) ChecksumOffset() int {
	if s.protocol == protoTCP {
		return 16
	}
	return 6
}

func (s *Segmenter) checksum(segment []byte) {
	l4, field := segment[s.l4:], s.ChecksumOffset()
	binary.BigEndian.PutUint16(l4[field:], 0)
	putChecksum(l4[field:], checksum.Sum(l4, s.pseudo+uint32(len(l4))))
}

// PutPseudoSum writes the sum of the pseudo header to the checksum field of the GSO frame, as a kernel with checksum offload
// expects it.
func (s *Segmenter) PutPseudoSum() {
	l4 := s.frame[s.l4:]
	binary.BigEndian.PutUint16(l4[s.ChecksumOffset():], ^checksum.Final(s.pseudo+uint32(len(l4))))
}

// Restore fixes the headers of a frame that consists of a GSO frame's header and the payload of some of its
// segments. It returns the description of the result, which is zero for a single segment, or ErrSegments.
func Restore(frame []byte, s Segments, p Part) (Segments, error) {
	var g Segmenter
	if !g.init(frame, s) || s.Protocol == 0 || p.First < 0 || p.First > maxPayload/g.size {
		return Segments{}, ErrSegments
	}

	g.index, g.done = p.First, p.First*g.size
	g.patch(frame, p.Last)
	if len(frame)-g.header > g.size {
		return s, nil
	}

	// A single segment is an ordinary frame, which needs a complete checksum.
	g.checksum(frame)
	return Segments{}, nil
}
