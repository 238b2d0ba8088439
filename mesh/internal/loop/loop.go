// Package loop provides the event loop that serializes access to a router's state, and the timed
// tasks that run on it.
package loop

import (
	"context"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
)

// A Loop runs functions one at a time. State that is touched only by these functions needs no lock.
type Loop struct {
	wake chan struct{} // tells Run that the queue is not empty

	mu     sync.Mutex
	idle   sync.Cond // signalled when active becomes false
	active bool      // a goroutine is responsible for the queue
	queue  []call
}

type call struct {
	f    func()
	done chan struct{}
}

// New returns a loop that is not running yet.
func New() *Loop {
	l := &Loop{wake: make(chan struct{}, 1)}
	l.idle.L = &l.mu
	return l
}

// Do queues f and returns a channel that is closed once f has returned. It is the only way into the
// loop. Every function runs exactly once and in order: before and after Run, callers of Do work off
// the queue themselves.
//
// While the loop is running, Do never blocks, so it may be called with locks held or from the loop
// itself. Callers that act on network input must wait for the channel, which bounds the queue.
func (l *Loop) Do(f func()) <-chan struct{} {
	c := call{f, make(chan struct{})}
	l.mu.Lock()
	l.queue = append(l.queue, c)
	active := l.active
	l.active = true
	l.mu.Unlock()
	if !active {
		l.drain()
		return c.done
	}
	chans.Wake(l.wake)
	return c.done
}

// Run processes the queue until ctx is done. After each batch of functions it runs the tasks that
// are due, in the given order, so that a burst of events causes expensive work only once.
func (l *Loop) Run(ctx context.Context, tasks ...*Task) {
	l.mu.Lock()
	for l.active {
		l.idle.Wait()
	}
	l.active = true
	l.mu.Unlock()
	defer l.drain()

	timer := time.NewTimer(0)
	defer timer.Stop()
	var armed time.Time
	for {
		select {
		case <-l.wake:
			l.mu.Lock()
			l.runBatchLocked()
			l.mu.Unlock()
		case <-timer.C:
			armed = time.Time{}
		case <-ctx.Done():
			return
		}
		now := time.Now()
		for _, t := range tasks {
			t.RunIfDue(now)
		}
		if next := earliest(tasks); !next.IsZero() && !next.Equal(armed) {
			armed = next
			timer.Reset(max(0, time.Until(next)))
		}
	}
}

// drain empties the queue and then gives up responsibility for it.
func (l *Loop) drain() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.queue) > 0 {
		l.runBatchLocked()
	}
	l.active = false
	l.idle.Broadcast()
}

// runBatchLocked runs the queued functions. It releases the lock while they run.
func (l *Loop) runBatchLocked() {
	batch := l.queue
	l.queue = nil
	l.mu.Unlock()
	defer l.mu.Lock()
	for _, c := range batch {
		c.f()
		close(c.done)
	}
}
