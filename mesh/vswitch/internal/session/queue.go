package session

import (
	"sync"
	"sync/atomic"
	"time"
)

// The first frames to a peer wait for the session's key, so that relays cannot read them. The handshake
// takes about four round trips. If it takes longer than maxHold, frames are encrypted hop by hop until it
// is complete.
const (
	maxHold      = time.Second
	maxHeldBytes = 512 << 10
)

// A Queue holds the frames that wait for a handshake. It is safe for concurrent use.
type Queue[F any] struct {
	holding atomic.Bool // changed with mu held

	mu     sync.Mutex
	frames []F
	bytes  int
	timer  *time.Timer
	send   func([]F)
}

// hold makes frames wait until release is called, or for maxHold. They are then passed to send.
func (q *Queue[F]) hold(send func([]F)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.holding.Swap(true) {
		q.send, q.timer = send, time.AfterFunc(maxHold, q.release)
	}
}

// Add takes ownership of a frame with the given size. taken is false if frames no longer have to wait, and
// dropped is true if the queue is full.
func (q *Queue[F]) Add(frame F, size int) (taken, dropped bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.holding.Load() {
		return false, false
	}
	if q.bytes+size > maxHeldBytes {
		return true, true
	}
	q.frames, q.bytes = append(q.frames, frame), q.bytes+size
	return true, false
}

// release sends the frames that have waited, ahead of any later frame.
func (q *Queue[F]) release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.holding.Load() {
		q.send(q.frames)
		q.timer.Stop()
		q.frames, q.bytes = nil, 0
		q.holding.Store(false)
	}
}
