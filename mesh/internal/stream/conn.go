package stream

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// A Conn is one end of a stream. It implements net.Conn.
type Conn struct {
	mux     *Mux
	path    *path
	service string
	inbound bool
	id      uint64

	// Mux.mu guards the remaining fields.
	changed    sync.Cond
	remoteID   uint64 // 0 until the other end has accepted the stream
	in         recvBuffer
	out        sendBuffer
	advertised uint64    // the last frame.limit that was sent
	wanted     int       // the receive window that the other end can use
	requested  time.Time // when this end last requested or released a window
	unacked    int       // segments whose acknowledgement is being delayed
	ackBy      time.Time // until when
	dropped    bool      // the stream has ended with unacknowledged data
	queued     bool      // the stream is in path.ready
	writing    bool      // a Write is in progress
	quiet      bool      // the application has called DisableKeepalive
	closed     bool      // the application has called Close
	err        error     // why the stream has ended; nil while it is active

	heard        time.Time // when the last frame arrived
	waitingSince time.Time // start of the current retransmission timeout
	timeouts     int       // consecutive timeouts
	timer        *time.Timer
	timerAt      time.Time // zero if timer is not running

	readBy, writeBy deadline
}

// DisableKeepalive stops this end from probing the stream while it is idle. A lost RESET is then noticed
// only by the next Write.
func (c *Conn) DisableKeepalive() {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	c.quiet = true
}

// Read implements net.Conn. It returns io.EOF only after all data that the other end wrote.
func (c *Conn) Read(p []byte) (int, error) {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, c.opError("read", net.ErrClosed)
		case len(p) == 0:
			return 0, nil
		case c.readBy.passed():
			return 0, c.opError("read", os.ErrDeadlineExceeded)
		case len(c.in.chunks) > 0:
			n := c.in.read(p)
			c.shrinkWindow(n)
			if c.err == nil && c.in.limit()-c.advertised >= uint64(c.in.window/4) {
				c.send(kindAck, 0, nil)
			}
			return n, nil
		case c.in.finished:
			return 0, io.EOF
		case c.err != nil:
			return 0, c.opError("read", c.err)
		}
		c.changed.Wait()
	}
}

// Write implements net.Conn. It returns once p is in the send buffer. Concurrent writes do not
// interleave.
func (c *Conn) Write(p []byte) (n int, err error) {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	for c.writing {
		c.changed.Wait() // the active Write returns on every error that would end this Write
	}
	c.writing = true
	defer func() {
		c.writing = false
		c.changed.Broadcast()
	}()
	for {
		if err := c.awaitRoom(context.Background()); err != nil {
			return n, c.opError("write", err)
		}
		k := min(len(p)-n, c.out.capacity-c.out.size)
		c.out.write(p[n : n+k])
		c.path.schedule(c, time.Now())
		if n += k; n == len(p) {
			return n, nil
		}
	}
}

// WriteAtomic waits until the send buffer is not full, and then adds all parts to it, whatever their
// size. If it fails, it has written nothing. It must not be used concurrently with Write.
func (c *Conn) WriteAtomic(ctx context.Context, parts ...[]byte) error {
	defer context.AfterFunc(ctx, c.wake)()
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	if err := c.awaitRoom(ctx); err != nil {
		return err
	}
	for _, p := range parts {
		c.out.write(p)
	}
	c.path.schedule(c, time.Now())
	return nil
}

func (c *Conn) awaitRoom(ctx context.Context) error {
	for {
		switch {
		case c.closed:
			return net.ErrClosed
		case c.writeBy.passed():
			return os.ErrDeadlineExceeded
		case c.out.finished:
			return syscall.EPIPE
		case errors.Is(c.err, syscall.ECONNRESET):
			return socketError{c.err, syscall.EPIPE} // TCP returns either, depending on the timing
		case c.err != nil:
			return c.err
		case c.out.size < c.out.capacity:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		}
		c.changed.Wait()
	}
}

// CloseWrite shuts down the writing side. The other end reads the remaining data and then io.EOF.
func (c *Conn) CloseWrite() error {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	switch {
	case c.closed:
		return c.opError("close", net.ErrClosed)
	case c.err != nil && !c.out.finished:
		return c.opError("close", c.err)
	}
	c.finish()
	return nil
}

// Close implements net.Conn. It does not block: buffered data is delivered in the background for as
// long as the other end responds.
func (c *Conn) Close() error {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	if c.closed {
		return c.opError("close", net.ErrClosed)
	}
	c.closed = true
	c.in.skip()
	c.readBy.set(time.Time{}, nil)
	c.writeBy.set(time.Time{}, nil)
	c.finish()
	if c.err != nil || c.out.done() {
		c.abort(resetClosed, errFinished)
	}
	return nil
}

func (c *Conn) finish() {
	if c.err == nil {
		c.out.finish()
		c.path.schedule(c, time.Now())
	}
	c.changed.Broadcast()
}

// Err returns why the stream has ended, or nil if it is still active.
func (c *Conn) Err() error {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	return c.err
}

// Peer returns the peer at the other end.
func (c *Conn) Peer() peer.Name { return c.path.peer }

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr { return c.mux.cfg.Addr(c.mux.cfg.Self, c.service) }

// RemoteAddr implements net.Conn.
func (c *Conn) RemoteAddr() net.Addr { return c.mux.cfg.Addr(c.path.peer, c.service) }

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error { return c.setDeadlines(t, &c.readBy, &c.writeBy) }

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.setDeadlines(t, &c.readBy) }

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error { return c.setDeadlines(t, &c.writeBy) }

func (c *Conn) setDeadlines(t time.Time, list ...*deadline) error {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	if c.closed {
		return c.opError("set", net.ErrClosed)
	}
	for _, d := range list {
		d.set(t, c.wake)
		if d.passed() {
			c.changed.Broadcast()
		}
	}
	return nil
}

func (c *Conn) wake() {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	c.changed.Broadcast()
}

func (c *Conn) opError(op string, err error) error {
	addr := c.RemoteAddr()
	return &net.OpError{Op: op, Net: addr.Network(), Source: c.LocalAddr(), Addr: addr, Err: err}
}

// A deadline wakes blocked calls at a given time.
type deadline struct {
	at    time.Time // zero if there is no deadline
	timer *time.Timer
}

// set changes the deadline. Many protocols do that for every message, so the timer is reused, and wake
// must have the same effect in all calls with a time.
func (d *deadline) set(t time.Time, wake func()) {
	if t.IsZero() {
		d.at = t
		if d.timer != nil {
			d.timer.Stop()
		}
		return
	}

	// A monotonic reading keeps passed and the timer in agreement if the wall clock is stepped.
	now := time.Now()
	wait := t.Sub(now)
	d.at = now.Add(wait)
	if d.timer == nil {
		d.timer = time.AfterFunc(wait, wake)
	} else {
		d.timer.Reset(wait)
	}
}

func (d *deadline) passed() bool { return !d.at.IsZero() && time.Until(d.at) <= 0 }
