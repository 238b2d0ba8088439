package table

import "slices"

// An Outbox collects frames of type F by link, so that each link is called once for many frames. The zero
// value is empty. It keeps its memory between uses, and is not safe for concurrent use.
type Outbox[F any] struct{ queues []queue[F] }

type queue[F any] struct {
	link   *Link
	frames []F
}

// Add adds a frame for a link, which may be nil. An Outbox has few links, so a linear search beats a map.
func (o *Outbox[F]) Add(link *Link, f F) {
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
func (o *Outbox[F]) Flush(send func(*Link, []F)) {
	for i, q := range o.queues {
		send(q.link, q.frames)
		clear(q.frames)
		o.queues[i] = queue[F]{frames: q.frames[:0]}
	}
	o.queues = o.queues[:0]
}
