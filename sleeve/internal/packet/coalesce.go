package packet

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/link/checksum"
	"github.com/overweave/overweave/internal/link/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	tcpMinHeader = 20
	tcpFlags     = 13 // offset of the flags in a TCP header
	tcpACK       = 0x10
	tcpPSH       = 0x08
	maxOpenFlows = 8 // maximum number of flows that are coalesced concurrently
)

// A Coalescer merges TCP segments into GSO frames, like the kernel's generic receive offload (GRO). It
// merges consecutive segments of a flow if their checksums are valid and their headers differ only in
// the fields that segmentation changes. The frames of a flow keep their order.
type Coalescer struct {
	arena    []byte // the joined frames
	segments []tcpSegment
	open     []int // indexes into segments: the last segment of each flow that may be continued
}

// tcpSegment describes a frame. Segments that are joined form a chain.
type tcpSegment struct {
	ip, l4, header int // offsets of the IP header, the TCP header and the payload; header is 0 if the frame must not be joined
	v6             bool
	flow           uint32 // hash of addresses and ports; 0 if the frame is not a TCP segment
	sequence       uint32
	payload        int

	size   int  // payload length of the chain's first segment
	total  int  // payload length of the chain, including this segment
	ends   bool // no segment may follow
	next   int  // index of the chain's next segment, or 0
	joined bool // the segment is in a chain, and not its first
}

// NewCoalescer returns a Coalescer with memory for batches of the given size.
func NewCoalescer(frames int) *Coalescer {
	return &Coalescer{segments: make([]tcpSegment, 0, frames), open: make([]int, 0, maxOpenFlows)}
}

// Coalesce replaces each chain of segments with one GSO frame, at the position of the chain's first
// segment. It overwrites the frames slice. The result shares memory with frames and with the
// Coalescer, and is valid until the next call.
func (c *Coalescer) Coalesce(frames []overlay.Frame) []overlay.Frame {
	c.segments, c.open, c.arena = c.segments[:0], c.open[:0], c.arena[:0]
	joined := false
	for i := range frames {
		c.segments = append(c.segments, parseSegment(frames[i].Data))
		joined = c.add(frames, i) || joined
	}
	if !joined {
		return frames
	}
	out := frames[:0]
	for i := range frames {
		switch s := &c.segments[i]; {
		case s.joined:
		case s.next != 0:
			out = append(out, c.join(frames, i))
		default:
			out = append(out, frames[i])
		}
	}
	clear(frames[len(out):])
	return out
}

// add appends frame i to the open chain that it continues, and reports whether it found such a
// chain. In either case, later segments of the flow may be appended to frame i.
func (c *Coalescer) add(frames []overlay.Frame, i int) (joined bool) {
	s := &c.segments[i]
	if s.flow == 0 {
		return false
	}
	for n, at := range c.open {
		last := &c.segments[at]
		if last.flow != s.flow {
			continue
		}
		joined = s.continues(last, &frames[i], &frames[at])
		if joined {
			last.next, s.joined = i, true
			s.size, s.total = last.size, last.total+s.payload
			s.ends = s.ends || s.payload < s.size
		}
		c.open = append(c.open[:n], c.open[n+1:]...) // even if not joined: later segments must not overtake this one
		break
	}
	if s.header != 0 && !s.ends {
		if len(c.open) == maxOpenFlows {
			c.open = append(c.open[:0], c.open[1:]...)
		}
		c.open = append(c.open, i)
	}
	return joined
}

// continues reports whether segment s in frame f can be joined to segment last in frame g.
func (s *tcpSegment) continues(last *tcpSegment, f, g *overlay.Frame) bool {
	return s.header != 0 && s.header == last.header && s.ip == last.ip && s.v6 == last.v6 &&
		s.sequence == last.sequence+uint32(last.payload) && s.payload <= last.size && last.total+s.payload <= ippacket.MaxIP-s.header &&
		f.Src == g.Src && f.Dst == g.Dst && sameHeaders(f.Data[:s.header], g.Data[:s.header], s)
}

// sameHeaders reports whether the headers of two consecutive segments differ only in the fields
// that segmentation changes.
func sameHeaders(a, b []byte, s *tcpSegment) bool {
	if string(a[:s.ip]) != string(b[:s.ip]) {
		return false
	}
	ipA, ipB := a[s.ip:s.l4], b[s.ip:s.l4]
	if s.v6 { // all but the payload length
		if string(ipA[:4]) != string(ipB[:4]) || string(ipA[6:]) != string(ipB[6:]) {
			return false
		}
	} else if string(ipA[:2]) != string(ipB[:2]) || string(ipA[6:10]) != string(ipB[6:10]) || string(ipA[12:]) != string(ipB[12:]) ||
		binary.BigEndian.Uint16(ipA[4:]) != binary.BigEndian.Uint16(ipB[4:])+1 { // all but length and checksum
		return false
	}
	tcpA, tcpB := a[s.l4:], b[s.l4:] // all but sequence number, PSH and checksum
	return string(tcpA[:4]) == string(tcpB[:4]) && string(tcpA[8:13]) == string(tcpB[8:13]) &&
		string(tcpA[14:16]) == string(tcpB[14:16]) && string(tcpA[18:]) == string(tcpB[18:])
}

// join merges the chain that begins with frame i into one GSO frame.
func (c *Coalescer) join(frames []overlay.Frame, i int) overlay.Frame {
	first := &c.segments[i]
	start, f := len(c.arena), frames[i]
	c.arena = append(c.arena, f.Data...)
	last := i
	for at := first.next; at != 0; at = c.segments[at].next {
		c.arena = append(c.arena, frames[at].Data[c.segments[at].header:]...)
		last = at
	}
	f.Data = c.arena[start:len(c.arena):len(c.arena)]
	ip := f.Data[first.ip:]
	protocol := overlay.TCP4
	if first.v6 {
		protocol = overlay.TCP6
		binary.BigEndian.PutUint16(ip[4:], uint16(len(ip)-ippacket.IPv6Header))
	} else {
		binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)))
		ippacket.PutHeaderChecksum(ip[:first.l4-first.ip])
	}
	f.Data[first.l4+tcpFlags] |= frames[last].Data[first.l4+tcpFlags] & tcpPSH
	f.Segments = overlay.Segments{Protocol: protocol, Size: uint16(first.size), Transport: uint16(first.l4)}
	return f
}

// parseSegment parses the headers of a frame that may contain a TCP segment.
func parseSegment(frame []byte) (s tcpSegment) {
	at, v6, ok := ippacket.Find(frame)
	if !ok {
		return s
	}
	s.ip, s.v6, s.l4 = at, v6, at+ippacket.IPv6Header
	ip := frame[at:]
	var pseudo uint32
	var length int
	if v6 {
		if ip[6] != ippacket.ProtocolTCP {
			return s
		}
		length, pseudo = ippacket.IPv6Header+int(binary.BigEndian.Uint16(ip[4:])), checksum.Sum(ip[8:40], ippacket.ProtocolTCP)
	} else {
		s.l4 = at + int(ip[0]&15)*4
		if ip[9] != ippacket.ProtocolTCP || binary.BigEndian.Uint16(ip[6:])&(ippacket.FlagMF|ippacket.OffsetMask) != 0 || s.l4 < at+ippacket.IPv4MinHeader {
			return s
		}
		length, pseudo = int(binary.BigEndian.Uint16(ip[2:])), checksum.Sum(ip[12:20], ippacket.ProtocolTCP)
	}
	if len(frame) < s.l4+tcpMinHeader {
		return s
	}
	tcp := frame[s.l4:]
	s.flow = pseudo ^ binary.BigEndian.Uint32(tcp)*0x9e3779b1 | 1<<31
	header := s.l4 + int(tcp[12]>>4)*4
	switch {
	case length != len(ip), header < s.l4+tcpMinHeader, header >= len(frame), tcp[tcpFlags]&^tcpPSH != tcpACK,
		!v6 && checksum.Final(checksum.Sum(ip[:s.l4-at], 0)) != 0, checksum.Final(checksum.Sum(tcp, pseudo+uint32(len(tcp)))) != 0:
		return s // the frame is not merged, but later segments must not overtake it
	}
	s.header, s.payload = header, len(frame)-header
	s.size, s.total = s.payload, s.payload
	s.sequence = binary.BigEndian.Uint32(tcp[4:])
	s.ends = tcp[tcpFlags]&tcpPSH != 0
	return s
}
