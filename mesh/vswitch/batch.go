package vswitch

import (
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// A batch collects frames for the port and for links. It borrows the frames until it is flushed.
type batch struct {
	captured bool // the frames come from the port, so a kernel datapath has already flooded them
	fromPort bool // the captured frames have just been read, so the datapath's claims apply to them
	local    []overlay.Frame
	links    table.Outbox
}

// flush sends the frames of a batch, and empties it.
func (s *Switch) flush(b *batch) {
	if len(b.local) > 0 && s.port != nil {
		s.write(b.local...)
	}
	clear(b.local)
	b.local = b.local[:0]
	b.links.Flush(s.send)
}

func (s *Switch) write(frames ...overlay.Frame) {
	if err := s.port.WriteFrames(frames); err != nil {
		s.portErr.Add(1)
	}
}

// send sends frames over a link, which may be nil. It segments GSO frames if the link does not support them.
func (s *Switch) send(to *table.Link, frames []overlay.Frame) {
	if to == nil {
		s.drops[DropNoLink].Add(uint64(len(frames)))
		return
	}

	if l, ok := to.Link.(overlay.SegmentedLink); ok && l.TakesSegments() {
		l.Send(frames)
	} else {
		cut(frames, to.Link.Send)
	}
}
