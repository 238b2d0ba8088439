package stream

import (
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// A Listener accepts the streams of one service. It implements net.Listener. Streams that wait for
// Accept count towards the limits of the service, so the backlog needs no limit of its own.
type Listener struct {
	mux     *Mux
	service string

	// Mux.mu guards the remaining fields.
	changed  sync.Cond
	backlog  []*Conn
	acceptBy deadline
	err      error // not nil once the listener is closed
}

// Listen starts to accept streams for a service.
func (m *Mux) Listen(service string) (*Listener, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.err != nil:
		return nil, m.err
	case m.listeners[service] != nil:
		return nil, syscall.EADDRINUSE
	}
	l := &Listener{mux: m, service: service}
	l.changed.L = &m.mu
	m.listeners[service] = l
	return l, nil
}

// Accept implements net.Listener. The result is a *Conn.
func (l *Listener) Accept() (net.Conn, error) {
	l.mux.mu.Lock()
	defer l.mux.mu.Unlock()
	for len(l.backlog) == 0 || l.acceptBy.passed() {
		if l.err != nil {
			return nil, l.opError("accept", l.err)
		}
		if l.acceptBy.passed() {
			return nil, l.opError("accept", os.ErrDeadlineExceeded)
		}
		l.changed.Wait()
	}
	c := l.backlog[0]
	l.backlog[0], l.backlog = nil, l.backlog[1:]
	return c, nil
}

// SetDeadline sets the deadline of Accept, as for a net.TCPListener.
func (l *Listener) SetDeadline(t time.Time) error {
	l.mux.mu.Lock()
	defer l.mux.mu.Unlock()
	if l.err != nil {
		return l.opError("set", l.err)
	}
	l.acceptBy.set(t, func() {
		l.mux.mu.Lock()
		defer l.mux.mu.Unlock()
		l.changed.Broadcast()
	})
	return nil
}

// Close implements net.Listener. It resets the streams that have not been accepted yet.
func (l *Listener) Close() error {
	l.mux.mu.Lock()
	defer l.mux.mu.Unlock()
	if l.err == net.ErrClosed {
		return l.opError("close", net.ErrClosed)
	}
	l.shut(net.ErrClosed)
	return nil
}

// Abort closes the listener, and also resets the streams that it has accepted.
func (l *Listener) Abort() {
	l.mux.mu.Lock()
	defer l.mux.mu.Unlock()
	if l.err != nil {
		return
	}
	l.shut(net.ErrClosed)
	for _, p := range l.mux.paths {
		for _, c := range p.conns {
			if c.inbound && c.service == l.service {
				c.abort(resetClosed, errFinished)
			}
		}
	}
}

// shut closes the listener. Accept returns err from now on.
func (l *Listener) shut(err error) {
	l.err = err
	l.acceptBy.set(time.Time{}, nil)
	delete(l.mux.listeners, l.service)
	for _, c := range l.backlog {
		c.closed = true
		c.abort(resetClosed, net.ErrClosed)
	}
	l.backlog = nil
	l.changed.Broadcast()
}

// Addr implements net.Listener.
func (l *Listener) Addr() net.Addr { return l.mux.cfg.Addr(l.mux.cfg.Self, l.service) }

func (l *Listener) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: l.Addr().Network(), Addr: l.Addr(), Err: err}
}
