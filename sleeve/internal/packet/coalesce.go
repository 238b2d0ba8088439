package packet

import (
	"encoding/binary"
	"slices"

	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// MaxDatagrams is the number of UDP datagrams that every kernel accepts in one GSO frame.
	MaxDatagrams = 64

	maxOpenFlows = 8 // maximum number of flows that are coalesced concurrently
)

// A Coalescer merges either TCP segments or UDP datagrams into GSO frames, like the kernel's generic
// receive offload (GRO). It merges consecutive segments of a flow if their checksums are valid and
// their headers differ only in the fields that segmentation changes. The frames of a flow keep their order.
type Coalescer struct {
	protocol uint8
	joinable func(dst overlay.MAC) bool // UDP only

	arena    []byte // the joined frames
	segments []segment
	open     []int // indexes into segments: the last segment of each flow that may be continued
}

// NewCoalescer returns a Coalescer for TCP segments, with memory for batches of the given size.
func NewCoalescer(frames int) *Coalescer {
	return &Coalescer{
		protocol: ippacket.ProtocolTCP,
		segments: make([]segment, 0, frames),
		open:     make([]int, 0, maxOpenFlows),
	}
}

// NewUDPCoalescer returns a Coalescer for the UDP datagrams whose destination joinable accepts. It
// calls joinable only for a datagram that it could join to another datagram.
func NewUDPCoalescer(joinable func(dst overlay.MAC) bool) *Coalescer {
	return &Coalescer{protocol: ippacket.ProtocolUDP, joinable: joinable}
}

// Coalesce replaces each chain of segments with one GSO frame, at the position of the chain's first
// segment. It overwrites the frames slice. The result shares memory with frames and with the
// Coalescer, and is valid until the next call.
func (c *Coalescer) Coalesce(frames []overlay.Frame) []overlay.Frame {
	c.segments = c.segments[:0]
	c.open = c.open[:0]
	c.arena = c.arena[:0]

	joined := false
	for i := range frames {
		c.segments = append(c.segments, segment{})
		c.segments[i].parse(&frames[i], c.protocol)
		c.add(frames, i)
		joined = joined || c.segments[i].joined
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

// add appends frame i to the open chain that it continues, if there is one. In either case, later
// segments of the flow may be appended to frame i.
func (c *Coalescer) add(frames []overlay.Frame, i int) {
	s := &c.segments[i]
	if s.flow == 0 {
		if s.udp { // the frame may be a fragment of any open flow
			c.open = c.open[:0]
		}
		return
	}

	n := slices.IndexFunc(c.open, func(at int) bool { return c.segments[at].flow == s.flow })
	if n >= 0 {
		c.extend(frames, c.open[n], i)
		c.open = slices.Delete(c.open, n, n+1) // even if not joined: later segments must not overtake frame i
	}

	if s.header == 0 || s.ends {
		return
	}
	if len(c.open) == maxOpenFlows {
		c.open = slices.Delete(c.open, 0, 1)
	}
	c.open = append(c.open, i)
}

// extend appends frame i to the chain that ends with frame end, if that is possible.
func (c *Coalescer) extend(frames []overlay.Frame, end, i int) {
	last, s := &c.segments[end], &c.segments[i]
	if !s.continues(last, &frames[i], &frames[end]) {
		return
	}
	if s.udp && !c.joinable(overlay.MAC(frames[i].Data)) {
		return
	}

	last.next = i
	s.joined = true
	s.size = last.size
	s.total = last.total + s.payload

	full := s.udp && s.total == MaxDatagrams*s.size
	s.ends = s.ends || s.payload < s.size || full
}

// join merges the chain that begins with frame i into one GSO frame.
func (c *Coalescer) join(frames []overlay.Frame, i int) overlay.Frame {
	first := &c.segments[i]
	f := frames[i]

	start, last := len(c.arena), i
	c.arena = append(c.arena, f.Data...)
	for at := first.next; at != 0; at = c.segments[at].next {
		c.arena = append(c.arena, frames[at].Data[first.header:]...)
		last = at
	}
	f.Data = slices.Clip(c.arena[start:])

	ip := f.Data[first.ip:]
	if first.v6 {
		binary.BigEndian.PutUint16(ip[4:], uint16(len(ip)-ippacket.IPv6Header))
	} else {
		binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)))
		ippacket.PutHeaderChecksum(ip[:first.l4-first.ip])
	}

	transport := f.Data[first.l4:]
	if first.udp {
		binary.BigEndian.PutUint16(transport[4:], uint16(len(transport)))
	} else {
		transport[tcpFlags] |= frames[last].Data[first.l4+tcpFlags] & tcpPSH
	}

	f.Segments = overlay.Segments{Protocol: first.protocol(), Size: uint16(first.size), Transport: uint16(first.l4)}
	return f
}

// protocol returns the kind of GSO frame that a chain becomes.
func (s *segment) protocol() overlay.Protocol {
	switch {
	case s.udp && s.v6:
		return overlay.UDP6
	case s.udp:
		return overlay.UDP4
	case s.v6:
		return overlay.TCP6
	}
	return overlay.TCP4
}
