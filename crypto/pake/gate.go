package pake

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"
)

// A gate owns the deadline of one direction of a Conn.
//
// Normally it passes the deadline on to the underlying connection. But the handshake, and the rest of
// a partly written record, must survive a timeout, so they run in a goroutine that holds the gate.
// Meanwhile the deadline does not reach the underlying connection, and only limits how long Read or
// Write waits at the gate.
type gate struct {
	apply func(time.Time) error // sets the deadline of the underlying connection

	mu       sync.Mutex
	deadline time.Time
	wasSet   bool // if not, a deadline that the underlying connection came with stays in place
	lapsed   bool // since the latest wait, a deadline has expired and was then replaced
	held     bool
	closed   bool
	changed  chan struct{} // closed by the next change; nil unless somebody is waiting
}

// wait blocks while the gate is held. It fails if the deadline has passed or the gate is closed.
func (g *gate) wait() error {
	g.mu.Lock()
	defer g.mu.Unlock()

	for {
		if g.closed {
			return net.ErrClosed
		}
		if g.expired() {
			return os.ErrDeadlineExceeded
		}
		if !g.held {
			g.lapsed = false
			return nil
		}
		g.sleep()
	}
}

// expired reports whether the deadline has passed. The caller must hold g.mu.
func (g *gate) expired() bool {
	return !g.deadline.IsZero() && time.Until(g.deadline) <= 0
}

// caused reports whether the gate's deadline explains err, the result of I/O since the latest wait. The
// error alone does not tell, because a dead connection reports a timeout too.
func (g *gate) caused(err error) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return isTimeout(err) && (g.lapsed || g.expired())
}

// limit returns d, or the time until the deadline if the deadline is pending and comes first.
func (g *gate) limit(d time.Duration) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()

	if left := time.Until(g.deadline); left > 0 {
		return min(d, left)
	}
	return d
}

// sleep unlocks g.mu until the gate changes or the deadline passes.
func (g *gate) sleep() {
	if g.changed == nil {
		g.changed = make(chan struct{})
	}
	changed := g.changed

	var expired <-chan time.Time
	if !g.deadline.IsZero() {
		expired = time.After(time.Until(g.deadline))
	}

	g.mu.Unlock()
	defer g.mu.Lock()
	select {
	case <-changed:
	case <-expired:
	}
}

// wake ends all calls of sleep. The caller must hold g.mu.
func (g *gate) wake() {
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}

func (g *gate) setDeadline(t time.Time) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return net.ErrClosed
	}

	g.lapsed = g.lapsed || g.expired()
	g.deadline = t
	g.wasSet = true
	g.wake()

	if g.held {
		return nil
	}
	return g.apply(t)
}

// hold removes the deadline from the underlying connection, and blocks wait until release is called.
func (g *gate) hold() {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.held = true
	_ = g.apply(time.Time{}) // if the connection is broken, the next I/O reports it
}

func (g *gate) release() {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.held = false
	g.wake()
	if g.wasSet && !g.closed {
		_ = g.apply(g.deadline) // as in hold
	}
}

// close interrupts the current Read or Write, and makes later calls fail. It does not interrupt a
// goroutine that holds the gate.
func (g *gate) close() {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.closed = true
	g.wake()
	if !g.held {
		_ = g.apply(time.Unix(1, 0)) // if this fails, closing the connection interrupts the call
	}
}

func (g *gate) isClosed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.closed
}

func isTimeout(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}

// permanent returns the form of err that every later call reports. That form must not be a timeout,
// because a caller that retries after timeouts would spin.
func permanent(err error) error {
	if isTimeout(err) {
		return permanentTimeout{err}
	}
	return err
}

// A permanentTimeout matches its cause in errors.Is, but hides both signs of a timeout that is worth a
// retry: the Timeout method and os.ErrDeadlineExceeded. It therefore has no Unwrap method.
type permanentTimeout struct{ error }

func (e permanentTimeout) Is(target error) bool {
	return target != os.ErrDeadlineExceeded && errors.Is(e.error, target)
}
