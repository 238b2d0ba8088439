package table

import (
	"slices"

	"github.com/overweave/overweave/mesh/overlay"
)

// An Outbox collects frames by link, so that each link is called once for many frames. The zero
// value is empty. It keeps its memory between uses, and is not safe for concurrent use.
type Outbox struct{ queues []queue }

type queue struct {
	link   *Link
	frames []overlay.Frame
}

// Add adds a frame for a link, which may be nil. An Outbox has few links, so a linear search beats a map.
func (o *Outbox) Add(link *Link, f overlay.Frame) {
	i := 0
	for i < len(o.queues) && o.queues[i].link != link {
		i++
	}
	if i == len(o.queues) {
		o.queues = slices.Grow(o.queues, 1)[:i+1] // reuses the frames of an earlier batch
		o.queues[i].link = link
	}
	o.queues[i].frames = append(o.queues[i].frames, f)
}

// Flush calls send once for each link, and empties the Outbox. send must not retain the frames.
func (o *Outbox) Flush(send func(*Link, []overlay.Frame)) {
	for i, q := range o.queues {
		send(q.link, q.frames)
		clear(q.frames)
		o.queues[i] = queue{frames: q.frames[:0]}
	}
	o.queues = o.queues[:0]
}
