// Package backlog holds the frames that wait for a peer to restart.
package backlog

import (
	"sync"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MaxPeerBytes is enough for 40 Mbit/s during a restart of 0.2 s. TCP sends no more than its window
	// meanwhile, and repeats the segments that did not fit.
	MaxPeerBytes = 1 << 20
	// MaxBytes limits the frames for all peers together.
	MaxBytes = 16 << 20
	// frameOverhead is added to the size of each frame, so that tiny frames cannot exceed the limits.
	frameOverhead = 64
)

// A Backlog has one queue of frames for each peer. It is safe for concurrent use, and the zero
// value is empty.
type Backlog struct {
	mu     sync.Mutex
	queues map[peer.Name]queue
	bytes  int
}

type queue struct {
	frames []overlay.Frame
	bytes  int
}

// Add appends a frame to the queue of a peer, and takes ownership of the frame. It
// returns false if the queue is full.
func (b *Backlog) Add(to peer.Name, frame overlay.Frame) bool {
	size := len(frame.Data) + frameOverhead
	b.mu.Lock()
	defer b.mu.Unlock()
	q := b.queues[to]
	if q.bytes+size > MaxPeerBytes || b.bytes+size > MaxBytes {
		return false
	}
	if b.queues == nil {
		b.queues = map[peer.Name]queue{}
	}
	b.queues[to] = queue{frames: append(q.frames, frame), bytes: q.bytes + size}
	b.bytes += size
	return true
}

// Take removes and returns the frames of the peers for which ready returns true. The frames of each peer
// keep their order.
func (b *Backlog) Take(ready func(peer.Name) bool) (frames []overlay.Frame) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, q := range b.queues {
		if ready(name) {
			frames = append(frames, q.frames...)
			b.bytes -= q.bytes
			delete(b.queues, name)
		}
	}
	return frames
}
