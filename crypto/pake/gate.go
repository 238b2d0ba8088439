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
		if !g.deadline.IsZero() && time.Until(g.deadline) <= 0 {
			return os.ErrDeadlineExceeded
		}
		if !g.held {
			return nil
		}
		g.sleep()
	}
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
		return errors.New(err.Error())
	}
	return err
}
