package fq

import (
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

// pushParts queues a GSO frame as several frames. Each has as many segments as fit into
// tuning.maxGSO bytes, but at least one.
func (q *Queue) pushParts(now time.Time, from *Source, f *overlay.Frame) {
	s, err := overlay.NewSegmenter(f.Data, f.Segments)

	// The link drops a malformed frame. Copies of an absurdly long header could exhaust the memory.
	if err != nil || s.HeaderLen() > q.tuning.maxGSO/2 {
		q.push(now, from, q.buffers.copy(f))
		return
	}

	header, rest := f.Data[:s.HeaderLen()], f.Data[s.HeaderLen():]
	size := int(f.Segments.Size)
	segments := max((q.tuning.maxGSO-len(header))/size, 1)

	for first := 0; len(rest) > 0; first += segments {
		n := min(segments*size, len(rest))
		e := q.buffers.join(f, header, rest[:n])
		rest = rest[n:]

		// Restore cannot fail, because NewSegmenter has accepted the same header.
		e.frame.Segments, _ = overlay.Restore(e.frame.Data, f.Segments, overlay.Part{First: first, Last: len(rest) == 0})
		q.push(now, from, e)
	}
}
