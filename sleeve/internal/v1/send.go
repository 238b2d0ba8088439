package v1

import (
	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
)

// sender has the state of one call of Send. Senders are pooled and keep their memory.
type sender struct {
	base      *link.Base
	route     *route
	df, nonDF packer  // one for each channel
	current   *packer // the packer of the previous frame
	outbound  link.Outbound
	segment   []byte

	packDF func(*overlay.Frame) // created once, so that Send does not allocate
}

func newSender() *sender {
	s := new(sender)
	s.current = &s.df
	s.packDF = func(f *overlay.Frame) { s.pack(&s.df, f) }
	return s
}

func (s *sender) begin(l *link.Base, sealer *crypto.DatagramSealer, r *route) {
	s.base, s.route = l, r
	s.outbound.Begin(l)
	s.df.begin(l, sealer, crypto.DontFragment, r)
	s.nonDF.begin(l, sealer, crypto.Fragmentable, r)
}

// end writes the remaining datagrams. It returns the ICMP errors for the senders of frames that were too long.
func (s *sender) end() (replies []overlay.Frame) {
	s.df.flush()
	s.nonDF.flush()
	s.base, s.route = nil, nil
	return s.outbound.End()
}

// frame sends or drops a frame, depending on its treatment.
func (s *sender) frame(f *overlay.Frame) {
	if len(f.Data) < overlay.HeaderLen {
		s.base.Drops.Add(link.DropShort, 1)
		return
	}
	if f.Segments.Protocol != 0 {
		s.segments(f)
		return
	}
	switch treat(f, s.route.mtu, s.route.fragTrusted) {
	case link.SendDF:
		s.pack(&s.df, f)
	case link.SendWithoutDF:
		s.pack(&s.nonDF, f)
	case link.SendFragments:
		s.outbound.Fragment(f, s.route.mtu, s.packDF)
	case link.ReplyTooBig:
		s.outbound.ReplyTooBig(f, s.route.mtu)
	case link.Discard:
		s.base.Drops.Add(link.DropTooBig, 1)
	}
}

// use selects the packer for the next frames. It first writes the frames of the other packer, because
// a flow can use both channels and must stay in order: whole packets usually have the don't-fragment
// bit, and fragments do not.
func (s *sender) use(p *packer) {
	if p != s.current {
		s.current.flush()
		s.current = p
	}
}

func (s *sender) pack(p *packer, f *overlay.Frame) {
	s.use(p)
	if !p.add(f) {
		s.base.Drops.Add(link.DropTooBig, 1)
		return
	}
	s.outbound.Sent(f)
}

// segments sends the segments of a GSO frame. Segments that need no special treatment are written
// directly into the datagrams.
func (s *sender) segments(f *overlay.Frame) {
	segmenter, err := overlay.NewSegmenter(f.Data, f.Segments)
	if err != nil {
		s.base.Drops.Add(link.DropMalformed, 1)
		return
	}
	segment := *f // the first segment determines the treatment of all segments
	segment.Data, segment.Segments = f.Data[:segmenter.NextLen()], overlay.Segments{}
	treatment := treat(&segment, s.route.mtu, s.route.fragTrusted)
	p := &s.df
	if treatment == link.SendWithoutDF {
		p = &s.nonDF
	}
	for n := segmenter.NextLen(); n > 0; n = segmenter.NextLen() {
		if treatment == link.SendDF || treatment == link.SendWithoutDF {
			s.use(p)
			if room := p.reserve(f.Src, f.Dst, n); room != nil {
				segmenter.Next(room)
				segment.Data = room
				s.outbound.Sent(&segment)
				continue
			}
		}
		if cap(s.segment) < n {
			s.segment = make([]byte, n)
		}
		segment.Data = s.segment[:n]
		segmenter.Next(segment.Data)
		s.frame(&segment)
	}
}
