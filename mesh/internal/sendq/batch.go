package sendq

import (
	"slices"
	"sync"
	"time"
)

// A batch holds the lanes whose data waits to be sent together. The zero value is empty. It is safe for
// concurrent use.
type batch struct {
	mu    sync.Mutex
	lanes []*Lane
	timer *time.Timer // runs while there are lanes
}

// hold adds a lane to the next batch, which is released after delay at the latest.
func (o *Outbox) hold(l *Lane, delay time.Duration) {
	b := &o.batch
	b.mu.Lock()
	defer b.mu.Unlock()

	if len(b.lanes) == 0 {
		b.timer = time.AfterFunc(delay, o.Release)
	}
	if !slices.Contains(b.lanes, l) {
		b.lanes = append(b.lanes, l)
	}
}

// Release sends the data that waits because of [Lane.PushLater]. It does not block.
func (o *Outbox) Release() {
	for _, l := range o.batch.take() {
		l.wake()
	}
}

func (b *batch) take() []*Lane {
	b.mu.Lock()
	defer b.mu.Unlock()

	lanes := b.lanes
	if len(lanes) > 0 {
		b.timer.Stop()
		b.lanes = nil
	}
	return lanes
}
