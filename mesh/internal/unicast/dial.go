package unicast

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxHeld limits the messages that wait for a stream to open. It equals the send buffer of a stream, so
	// a silent peer blocks the sender at the same point whether or not the stream is open yet.
	maxHeld = 512 << 10
	// heldOverhead is the number of bytes charged for each held message in addition to its payload.
	heldOverhead = 32
)

// A dial is an attempt to open a stream. It holds the messages that are sent meanwhile, so that their
// sender does not have to wait for a peer that may be frozen.
type dial struct {
	started time.Time
	cancel  context.CancelFunc
	// stalled is set from the time a message has waited stallTimeout in vain until there is room again.
	// Meanwhile messages fail immediately, so that one stuck peer does not slow a loop over all peers.
	stalled atomic.Bool

	done chan struct{} // closed when conn and err are valid
	conn *stream.Conn
	err  error

	mu        sync.Mutex
	held      [][]byte
	heldBytes int           // ever held
	released  chan struct{} // closed, with mu locked, when all held messages have been sent
}

// startDial opens a stream in the background, and holds messages for at most the given time. Cancelling
// the dial closes the stream.
func (s *Sender) startDial(to peer.Name, patience time.Duration) *dial {
	ctx, cancel := context.WithCancel(context.Background())
	d := &dial{started: time.Now(), cancel: cancel, done: make(chan struct{}), released: make(chan struct{})}
	s.dialing.Go(func() {
		d.conn, d.err = s.cfg.Mux.Dial(ctx, to, service(s.cfg.Channel))
		close(d.done)
		if d.err == nil {
			<-ctx.Done()
			<-d.released
			_ = d.conn.Close() // buffered messages are still delivered
		}
	})
	s.dialing.Go(func() {
		select {
		case <-d.done:
		case <-time.After(patience):
		}
		// Sending fails only if the route has failed, which loses queued messages in any case.
		for batch := d.take(); batch != nil; batch = d.take() {
			for _, msg := range batch {
				if conn := d.stream(); conn != nil {
					_ = write(ctx, conn, msg)
				} else {
					_ = s.cfg.Plain(ctx, to, msg)
				}
			}
		}
	})
	return d
}

// hold queues a copy of msg. It reports false if the queue is full or has been released.
func (d *dial) hold(msg []byte) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if chans.IsClosed(d.released) || d.heldBytes >= maxHeld {
		return false
	}
	d.held, d.heldBytes = append(d.held, slices.Clone(msg)), d.heldBytes+heldOverhead+len(msg)
	return true
}

// take removes the held messages. If there are no more, it closes d.released and returns nil.
func (d *dial) take() (batch [][]byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if batch, d.held = d.held, nil; batch == nil {
		close(d.released)
	}
	return batch
}

// await waits until the held messages have been sent. It returns the stream, or nil if further messages
// have to be sent as plain unicasts.
func (d *dial) await(ctx context.Context) (*stream.Conn, error) {
	select {
	case <-d.released:
	case <-ctx.Done():
		if !chans.IsClosed(d.released) {
			return nil, context.Cause(ctx)
		}
	}
	return d.stream(), nil
}

// stream returns the stream, or nil if it has not been opened.
func (d *dial) stream() *stream.Conn {
	if !chans.IsClosed(d.done) {
		return nil
	}
	return d.conn
}

// declined reports whether a finished attempt found that the peer accepts only plain messages, because
// it runs Weave Net, has not joined the channel or has too many streams.
func (d *dial) declined() bool { return d.err != nil && !errors.Is(d.err, gossip.ErrUnreachable) }
