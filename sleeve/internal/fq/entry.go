package fq

import (
	"time"

	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/packet"
)

// An entry is a waiting frame.
type entry struct {
	frame overlay.Frame
	arena *arena // holds the frame's data; nil if the entry has its own buffer
	from  *Source
	added time.Time
	next  *entry
}

// entrySize is the memory of an entry without its buffer, rounded up.
const entrySize = 128

func (e *entry) memory() int { return entrySize + cap(e.frame.Data) }

// signal tells the frame's sender to slow down, with an ECN mark if the sender supports that and
// otherwise with a loss. It returns false if the whole frame has to be dropped.
func (e *entry) signal() (keep bool) {
	if _, _, isIP := ippacket.Find(e.frame.Data); isIP && packet.Decapsulate(e.frame.Data, packet.CE) {
		e.from.Counters.Marked.Add(1)
		return true
	}
	e.from.Counters.Dropped.Add(1)
	return dropLastSegment(&e.frame)
}

// dropLastSegment removes the last segment of a TCP GSO frame, and reports whether it could. Losing
// one segment slows the sender down as much as losing the whole frame, and saves the retransmission
// of about 50 segments.
func dropLastSegment(f *overlay.Frame) bool {
	if f.Segments.Protocol != overlay.TCP4 && f.Segments.Protocol != overlay.TCP6 {
		return false
	}
	s, err := overlay.NewSegmenter(f.Data, f.Segments)
	if err != nil {
		return false
	}
	header, size := s.HeaderLen(), int(f.Segments.Size)
	payload := (len(f.Data) - header - 1) / size * size
	if payload <= 0 {
		return false
	}
	f.Data = f.Data[:header+payload]
	f.Segments, err = overlay.Restore(f.Data, f.Segments, overlay.Part{})
	return err == nil
}
