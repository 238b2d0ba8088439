package session

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

// The first frames to a peer wait for the session's key, so that relays cannot read them. The handshake
// takes about four round trips. If it takes longer than maxHold, frames are encrypted hop by hop until it
// is complete.
const (
	maxHold      = time.Second
	maxHeldBytes = 512 << 10
)

// A Queue holds the frames that wait for a handshake. It is safe for concurrent use.
type Queue struct {
	holding atomic.Bool // changed with mu held

	mu     sync.Mutex
	frames []overlay.Frame
	bytes  int
	timer  *time.Timer
	send   func([]overlay.Frame)
}

// hold makes frames wait until release is called, or for maxHold. They are then passed to send.
func (q *Queue) hold(send func([]overlay.Frame)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.holding.Swap(true) {
		q.send, q.timer = send, time.AfterFunc(maxHold, q.release)
	}
}

// Add takes ownership of a frame. taken is false if frames no longer have to wait, and
// dropped is true if the queue is full.
func (q *Queue) Add(frame overlay.Frame) (taken, dropped bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.holding.Load() {
		return false, false
	}
	if q.bytes+len(frame.Data) > maxHeldBytes {
		return true, true
	}
	q.frames, q.bytes = append(q.frames, frame), q.bytes+len(frame.Data)
	return true, false
}

// release sends the frames that have waited, ahead of any later frame.
func (q *Queue) release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.holding.Load() {
		q.send(q.frames)
		q.timer.Stop()
		q.frames, q.bytes = nil, 0
		q.holding.Store(false)
	}
}
