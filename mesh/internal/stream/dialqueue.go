package stream

import (
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxDials limits the calls of DialWait that are in progress for one service of one peer.
	maxDials = 10_000
	// busyTimeout ends a dial without a deadline if the service has accepted none of our streams for
	// that long. net/http dials without a deadline, even if the request has a deadline.
	busyTimeout = 30 * time.Second
	// firstRedial is the pause after the first refusal of a dial. It doubles up to openInterval.
	firstRedial = time.Millisecond
)

// A destination is a service of a peer.
type destination struct {
	peer    peer.Name
	service string
}

// A dialQueue holds the dials to one destination, oldest first. The queue is at the dialer, so it costs
// an overloaded peer no memory. Mux.mu guards it.
type dialQueue struct {
	dials []*queuedDial
	// window is how many of the oldest dials may send kindOpen. Each refusal shrinks it and each
	// success grows it, so only one dial polls a service that stays full.
	window   int
	refused  bool      // the service has been full since the queue was created
	accepted time.Time // when a dial last succeeded
}

// A queuedDial is one call of DialWait.
type queuedDial struct {
	changed     sync.Cond
	started     time.Time
	hasDeadline bool
	retryAt     deadline // the end of the pause after a refusal
	err         error    // why the dial must stop waiting
}

// DialWait is like Dial, but waits while the service has too many streams. If it gives up waiting, the
// error wraps gossip.ErrOverloaded.
func (m *Mux) DialWait(ctx context.Context, to peer.Name, service string) (*Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	dest := destination{to, service}
	q := m.dialQueues[dest]
	if q == nil {
		q = &dialQueue{window: maxPerPeer}
		m.dialQueues[dest] = q
	}
	if len(q.dials) == maxDials {
		return nil, errTooManyDials
	}

	d := &queuedDial{started: time.Now()}
	_, d.hasDeadline = ctx.Deadline()
	d.changed.L = &m.mu
	q.dials = append(q.dials, d)

	c, err := m.dialInTurn(ctx, dest, q, d)

	q.finish(d, err)
	if len(q.dials) == 0 {
		delete(m.dialQueues, dest)
	}

	if err != nil && err == ctx.Err() && q.refused {
		err = errBusyUntil(err)
	}
	return c, err
}

// dialInTurn dials whenever the queue permits, until the result is not a refusal or d has to give up.
func (m *Mux) dialInTurn(ctx context.Context, dest destination, q *dialQueue, d *queuedDial) (*Conn, error) {
	defer context.AfterFunc(ctx, d.wake)()
	defer d.retryAt.set(time.Time{}, nil)

	for pause := firstRedial; ; pause = min(2*pause, openInterval) {
		for d.err == nil && ctx.Err() == nil && !q.permits(d) {
			d.changed.Wait()
		}
		if d.err != nil {
			return nil, d.err
		}

		c, err := m.dial(ctx, dest.peer, dest.service)
		if err != errBusy {
			return c, err
		}

		q.refuse()
		d.retryAt.set(time.Now().Add(pause), d.wake)
	}
}

// permits reports whether a dial may send kindOpen now.
func (q *dialQueue) permits(d *queuedDial) bool {
	pausing := !d.retryAt.at.IsZero() && !d.retryAt.passed()
	return !pausing && slices.Contains(q.front(), d)
}

// front returns the dials within the window.
func (q *dialQueue) front() []*queuedDial {
	return q.dials[:min(q.window, len(q.dials))]
}

// refuse records that the service was full, and ends the dials that have waited for busyTimeout.
func (q *dialQueue) refuse() {
	now := time.Now()
	q.refused = true
	q.window = max(q.window-1, 1)
	if now.Sub(q.accepted) < busyTimeout {
		return
	}

	for _, d := range q.dials {
		if now.Sub(d.started) < busyTimeout {
			break
		}
		if !d.hasDeadline {
			d.fail(errBusy)
		}
	}
}

// finish removes a dial, and lets the next dials proceed.
func (q *dialQueue) finish(d *queuedDial, err error) {
	i := slices.Index(q.dials, d)
	q.dials = slices.Delete(q.dials, i, i+1)

	switch {
	case err == nil:
		q.accepted = time.Now()
		q.window = min(q.window+1, maxPerPeer)
	case d.err != nil: // the queue has already acted on this error
	case err == errUnanswered, errors.Is(err, syscall.ETIMEDOUT):
		// Otherwise the queued dials would wait for the same timeout, one after the other.
		for _, other := range q.dials {
			other.fail(err)
		}
	case err == ErrNoListener:
		q.window = maxPerPeer // the queued dials should not take a round trip each to fail
	}

	for _, next := range q.front() {
		next.changed.Signal()
	}
}

func (d *queuedDial) fail(err error) {
	d.err = err
	d.changed.Signal()
}

func (d *queuedDial) wake() {
	d.changed.L.Lock()
	defer d.changed.L.Unlock()
	d.changed.Signal()
}
