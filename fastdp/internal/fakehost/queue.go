package fakehost

import (
	"net"
	"sync"

	"github.com/overweave/overweave/internal/base/chans"
)

// QueueLimit is the length of the queue of a real TAP device.
const QueueLimit = 1000

// A Queue is the receive buffer of a socket or a device. It may have one reader at a time.
type Queue[T any] struct {
	filled chan struct{}

	mu    sync.Mutex
	items []T
}

// NewQueue returns an empty queue.
func NewQueue[T any]() *Queue[T] { return &Queue[T]{filled: make(chan struct{}, 1)} }

// Push adds an item, or drops it if the queue is full.
func (q *Queue[T]) Push(item T) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.items) < QueueLimit {
		q.items = append(q.items, item)
		chans.Wake(q.filled)
	}
}

// Take removes and returns up to limit items, without waiting.
func (q *Queue[T]) Take(limit int) []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := min(limit, len(q.items))
	taken := q.items[:n:n]
	q.items = q.items[n:]
	return taken
}

// Filled returns a channel that receives a value after an item was added.
func (q *Queue[T]) Filled() <-chan struct{} { return q.filled }

// Read waits for items and returns up to limit of them. The items stay in the queue while the reader's
// process is stalled, and when its handle is closed.
func (q *Queue[T]) Read(h Handle, limit int) ([]T, error) {
	for {
		if err := h.AwaitResume(); err != nil {
			return nil, err
		}
		if items := q.Take(limit); len(items) > 0 {
			return items, nil
		}

		select {
		case <-q.filled:
		case <-h.open.Done():
			return nil, net.ErrClosed
		}
	}
}
