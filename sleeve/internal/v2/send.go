package v2

import (
	"encoding/binary"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/packet"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// sender holds the state of one call of Send. Senders are pooled and keep their memory. Datagrams
// are built and sealed in place, back to back in the arena, and are written when the arena or the
// list of messages is full.
type sender struct {
	base      *link.Base
	epoch     *sendEpoch
	route     route
	gsoFrames *atomic.Uint32 // counter of the link
	template  udp.Message    // the fields that all messages have in common

	arena    []byte
	first    int  // start of the current datagram in the arena
	filling  bool // more frames can be added to the current datagram
	messages []udp.Message
	nonce    [nonceLen]byte
	wrote    demand // the probes required by the datagrams written since begin

	// These fields describe the current frame.
	named bool // the datagram must include the frame's source and destination peers
	mtu   int

	outbound link.Outbound
	segment  []byte
	packDF   func(*overlay.Frame) // created once, so that Send does not allocate
}

func newSender() *sender {
	s := &sender{arena: make([]byte, 0, link.OutboundArena), messages: make([]udp.Message, 0, link.MaxOutbound)}
	s.packDF = s.pack
	return s
}

// route is the destination of datagrams, with their limits. It is immutable.
type route struct {
	endpoints
	out  link.Writer // nil: the overlay's socket
	link uint32      // id that the datagrams carry
	size int         // maximum length of a datagram; 0 while unknown
	mtu  int         // maximum length of an inner IP packet
	ecn  bool        // the remote evaluates the ECN field of datagrams

	labelSeed uint64 // 0 unless the datagrams go in envelopes with flow labels
}

// begin prepares the sender for a link. It returns false if r or e is nil, which means that nothing
// can be sent yet.
func (s *sender) begin(l *link.Base, r *route, e *sendEpoch, gsoFrames *atomic.Uint32) bool {
	if r == nil || e == nil {
		return false
	}
	s.base, s.epoch, s.route, s.gsoFrames = l, e, *r, gsoFrames
	if s.route.size == 0 { // not known yet
		s.route.size = pathFloor
		s.route.mtu = pathFloor - s.overhead() - trailerLen - overlay.HeaderLen
	}
	s.template = udp.Message{Remote: r.remote, Local: r.local, DontFragment: true}
	s.filling = false
	s.wrote = 0
	s.outbound.Begin(l)
	return true
}

// end writes the remaining datagrams. It returns the ICMP errors for the senders of frames that were too long.
func (s *sender) end() (replies []overlay.Frame) {
	s.flush()
	s.base, s.epoch, s.gsoFrames, s.route.out = nil, nil, nil, nil
	return s.outbound.End()
}

// overhead returns the combined length of the header and the authentication tag.
func (s *sender) overhead() int { return headerLen + s.epoch.aead.Overhead() }

// frame sends or drops a frame, depending on its treatment.
func (s *sender) frame(f *overlay.Frame) {
	switch {
	case len(f.Data) < overlay.HeaderLen:
		s.base.Drops.Add(link.DropShort, 1)
		return
	case f.Hops >= maxHops:
		s.base.Drops.Add(link.DropTooManyHops, 1)
		return
	}
	s.named, s.mtu = f.Src != s.base.Params.Self || f.Dst != s.base.Params.Remote, s.route.mtu
	if s.named {
		s.mtu -= namesLen
	}
	if f.Segments.Protocol != 0 {
		s.gsoFrame(f)
		return
	}
	switch treat(f, s.mtu) {
	case link.SendDF:
		s.pack(f)
	case link.SendWithoutDF:
		s.sendFragmentable(f)
	case link.SendFragments:
		s.outbound.Fragment(f, s.mtu, s.packDF)
	case link.ReplyTooBig:
		s.outbound.ReplyTooBig(f, s.mtu)
	}
}

// pack appends a frame to the current datagram, and starts a new datagram if necessary. All packets
// in a datagram have the same traffic class.
func (s *sender) pack(f *overlay.Frame) {
	need, room := s.recordLen(f), s.route.size-s.overhead()-1
	class, matters := s.outerClass(f.Data)
	if s.filling && (len(s.arena)-s.first-headerLen+need > room || matters && class != s.template.Class) {
		s.finish()
	}
	if !s.filling {
		s.template.Class = class
		s.start()
	}
	s.arena = appendFrame(s.arena, f, s.named)
	s.outbound.Sent(f)
}

// recordLen returns the length of a frame and its record header in a datagram of kindFrames.
func (s *sender) recordLen(f *overlay.Frame) int {
	if s.named {
		return recordLen + namesLen + len(f.Data)
	}
	return recordLen + len(f.Data)
}

// sendFragmentable sends a frame that is too long for the path in a datagram of its own, which the network may fragment.
func (s *sender) sendFragmentable(f *overlay.Frame) {
	if s.overhead()+s.recordLen(f)+1 > udp.MaxDatagram {
		s.base.Drops.Add(link.DropTooBig, 1)
		return
	}
	s.finish()
	s.template.Class, _ = s.outerClass(f.Data)
	s.template.DontFragment = false
	s.start()
	s.arena = appendFrame(s.arena, f, s.named)
	s.finish()
	s.template.DontFragment = true
	s.outbound.Sent(f)
}

// outerClass returns the traffic class for a frame's outer header. It copies the inner packet's
// class (RFC 6040, section 4.1), but clears ECN if the peer does not evaluate it. For envelopes,
// which have no traffic class, it returns the flow label. matters is false for a non-IP frame,
// which can share a datagram of any class.
func (s *sender) outerClass(frame []byte) (class uint8, matters bool) {
	switch {
	case s.route.labelSeed != 0:
		return flowLabel(frame, s.route.labelSeed), true
	case s.route.socket == relayed.socket:
		return 0, true
	}
	class, matters = packet.TrafficClass(frame)
	if !s.route.ecn {
		class &^= packet.ECNMask
	}
	return class, matters
}

// gsoFrame sends a GSO frame as one datagram per segment. All datagrams but the last have the same
// length, so that the socket can use segmentation offload too.
func (s *sender) gsoFrame(f *overlay.Frame) {
	segmenter, err := overlay.NewSegmenter(f.Data, f.Segments)
	header, size := segmenter.HeaderLen(), int(f.Segments.Size)
	switch {
	case err != nil:
		s.base.Drops.Add(link.DropMalformed, 1)
		return
	case header+size-overlay.HeaderLen > s.mtu, header >= maxGSOHeader, f.Segments.Transport >= maxGSOHeader,
		len(f.Data)-header > maxSegments*size:
		s.cut(f, &segmenter)
		return
	}
	s.finish()
	s.template.Class, _ = s.outerClass(f.Data)
	description := segment{
		src: f.Src, dst: f.Dst, named: s.named, hops: f.Hops,
		id: uint16(s.gsoFrames.Add(1)), header: header, segments: f.Segments,
	}
	for rest := f.Data[header:]; len(rest) > 0; description.index++ {
		n := min(size, len(rest))
		description.last = n == len(rest)
		s.start()
		s.arena = append(s.arena, rest[:n]...)
		s.arena = append(s.arena, f.Data[:header]...)
		s.arena = description.append(s.arena)
		s.seal()
		rest = rest[n:]
	}
	s.outbound.Sent(f)
}

// cut sends the segments of a GSO frame as separate frames.
func (s *sender) cut(f *overlay.Frame, segmenter *overlay.Segmenter) {
	for n := segmenter.NextLen(); n > 0; n = segmenter.NextLen() {
		if cap(s.segment) < n {
			s.segment = make([]byte, n)
		}
		one := *f
		one.Data, one.Segments = s.segment[:n], overlay.Segments{}
		segmenter.Next(one.Data)
		s.frame(&one)
	}
}

// start begins a datagram. seal ensures that the arena has room for it.
func (s *sender) start() {
	s.first, s.filling = len(s.arena), true
	s.arena = s.arena[:s.first+headerLen]
}

// finish seals the current datagram of frames, if any.
func (s *sender) finish() {
	if s.filling {
		s.arena = append(s.arena, kindFrames)
		s.seal()
	}
}

// seal numbers and encrypts the current datagram, whose content is complete.
func (s *sender) seal() {
	s.filling = false
	number := s.epoch.next.Add(1) - 1
	header := s.arena[s.first : s.first+headerLen]
	putHeader(header, byte(s.epoch.epoch), s.route.link, number)
	binary.BigEndian.PutUint64(s.nonce[nonceLen-8:], number)
	content := s.arena[s.first+headerLen:]
	sealed := s.epoch.aead.Seal(content[:0], s.nonce[:], content, header)
	s.arena = s.arena[:s.first+headerLen+len(sealed)]
	m := s.template
	m.Data = s.arena[s.first:len(s.arena):len(s.arena)]
	s.messages = append(s.messages, m)
	if len(s.messages) == link.MaxOutbound || cap(s.arena)-len(s.arena) < udp.MaxDatagram {
		s.flush()
	}
}

// flush writes all datagrams.
func (s *sender) flush() {
	s.finish()

	// The frames do not show what the path must carry, because short frames share a datagram, and
	// a long frame can become many datagrams.
	if len(s.arena) > pathFloor {
		s.wrote |= sentLongFrames
		if len(s.messages) > 1 {
			s.wrote |= sentTrain
		}
	}

	if len(s.messages) > 0 {
		s.base.WriteTo(s.route.out, s.messages)
	}
	clear(s.messages)
	s.messages, s.arena = s.messages[:0], s.arena[:0]
}
