package simhost

import (
	"net"
	"sync"

	"github.com/overweave/overweave/internal/base/chans"
)

// queueLimit is the length of the queue of a real TAP device.
const queueLimit = 1000

// A queue is the receive buffer of a socket or a device. It may have one reader at a time.
type queue[T any] struct {
	filled chan struct{}

	mu    sync.Mutex
	items []T
}

func newQueue[T any]() *queue[T] { return &queue[T]{filled: make(chan struct{}, 1)} }

// push adds an item, or drops it if the queue is full.
func (q *queue[T]) push(item T) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.items) < queueLimit {
		q.items = append(q.items, item)
		chans.Wake(q.filled)
	}
}

// take removes and returns up to limit items, without waiting.
func (q *queue[T]) take(limit int) []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := min(limit, len(q.items))
	taken := q.items[:n:n]
	q.items = q.items[n:]
	return taken
}

// read waits for items and returns up to limit of them. The items stay in the queue while the reader's
// process is stalled, and when its handle is closed.
func (q *queue[T]) read(h handle, limit int) ([]T, error) {
	for {
		if err := h.process.awaitResume(h.open); err != nil {
			return nil, err
		}
		if items := q.take(limit); len(items) > 0 {
			return items, nil
		}

		select {
		case <-q.filled:
		case <-h.open.Done():
			return nil, net.ErrClosed
		}
	}
}
