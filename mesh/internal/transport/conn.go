// Package transport runs one TCP connection to a neighbour: the handshake, reading, writing,
// heartbeats and timeouts. It does not interpret the messages that it carries.
package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/internal/block"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/wire"
)

const (
	// HeartbeatInterval and ReadTimeout are fixed by Weave Net's protocol. The timeout tolerates one
	// late heartbeat.
	HeartbeatInterval = 30 * time.Second
	ReadTimeout       = 60 * time.Second
	// writeTimeout is how long a neighbour may take to accept maxWrite bytes.
	writeTimeout = 60 * time.Second
)

// Timeouts holds the timing of connections.
type Timeouts struct {
	Heartbeat time.Duration // between two heartbeats
	Read      time.Duration // without any received data
	Write     time.Duration // for maxWrite bytes
}

// A Transport holds the settings and state that the connections of one router share. Tests may
// change its fields before the first connection is opened.
type Transport struct {
	Timeouts Timeouts
	// Unanswered reports whether the remote host has stopped acknowledging data.
	Unanswered func(net.Conn) bool

	buffers sync.Pool // of *[]byte
}

// New returns a Transport with the default timeouts.
func New() *Transport {
	t := &Transport{Timeouts: Timeouts{HeartbeatInterval, ReadTimeout, writeTimeout}, Unanswered: Unanswered}
	t.buffers.New = func() any { return new([]byte) }
	return t
}

// A TopologyEncoder encodes the topology entries that w asks for and passes each message to emit,
// which does not keep it. scratch is a reusable buffer.
type TopologyEncoder func(w sendq.Work, scratch *[]byte, emit func(msg []byte) error) error

// A Conn is a connection to a neighbour. Its owner calls Handshake, Serve and Close, in this order
// and from one goroutine. The other methods are safe for concurrent use.
type Conn struct {
	Outbound      bool
	Local, Remote netip.AddrPort
	Started       time.Time

	// Session, Delta and Source are set by Handshake.
	Session *wire.Session
	Delta   bool       // both ends support the delta extension
	Source  netip.Addr // the source address that the routing table chose for Remote at the start

	// IdleHeartbeats returns how many heartbeats may be left out while the connection is idle. It may be nil.
	// It requires Delta and must be set before Serve is called.
	IdleHeartbeats func() int

	// Measured is called on the reader's goroutine with the result of Sample.Congestion for each response to
	// a ping. It may be replaced before Serve is called.
	Measured func(delay time.Duration)

	// Out holds the messages to be sent. Nothing is written before Serve is called.
	Out sendq.Outbox

	t      *Transport
	conn   net.Conn
	ctx    context.Context
	cancel context.CancelCauseFunc
	closed chan struct{} // closed once conn has been closed

	meter          meter // belongs to the reader
	probe          probe
	activity       activity
	heartbeat      *time.Timer
	beating        sync.WaitGroup // done when the timer is stopped and beat is not running
	writers        sync.WaitGroup
	sent, received atomic.Uint64 // bytes
}

// Open takes over a network connection, which is closed when ctx is done.
func (t *Transport) Open(ctx context.Context, nc net.Conn, outbound bool) *Conn {
	c := &Conn{
		Outbound: outbound, Local: AddrPortOf(nc.LocalAddr()), Remote: AddrPortOf(nc.RemoteAddr()),
		Started: time.Now(), t: t, conn: nc, closed: make(chan struct{}), Measured: func(time.Duration) {},
	}
	c.probe.started = c.Started
	c.ctx, c.cancel = context.WithCancelCause(ctx)
	context.AfterFunc(c.ctx, func() {
		_ = nc.Close()
		close(c.closed)
	})
	return c
}

// Context returns a context that is cancelled when the connection fails or is closed.
func (c *Conn) Context() context.Context { return c.ctx }

// Fail ends the connection without waiting. Only the first cause is kept.
func (c *Conn) Fail(cause error) { c.cancel(cause) }

// Cause returns why the connection ended: the cause passed to Fail, or else an explanation of err.
func (c *Conn) Cause(err error) error {
	if cause := context.Cause(c.ctx); cause != nil {
		return cause
	}
	return reason.Explain(err)
}

// Handshake performs the handshake.
func (c *Conn) Handshake(h wire.Handshake) (err error) {
	h.Outbound = c.Outbound
	if c.Session, err = h.Run(c.conn, reader{c}); err != nil {
		return err
	}
	c.Session.In.Buffers = &c.t.buffers
	c.Delta = h.Self.Delta && c.Session.Remote.Delta
	c.Source = c.initialSource()
	c.probe.begin(time.Now())
	limitUnsent(c.conn)
	return nil
}

// Serve starts the writer and the heartbeats, and passes each received message to handle until an
// error occurs. The message body is valid only during the call.
func (c *Conn) Serve(encode TopologyEncoder, handle func(tag byte, body []byte) error) error {
	c.Out.Start(func() { c.writers.Go(func() { c.write(encode) }) })
	c.startHeartbeats()
	for {
		msg, err := c.next()
		if err != nil {
			return err
		}
		if len(msg) == 0 || c.handleLiveness(msg) {
			continue
		}
		c.activity.handling.Store(true)
		err = handle(msg[0], msg[1:])
		c.noteHeard()
		c.activity.handling.Store(false)
		if err != nil {
			return err
		}
	}
}

// MeterAsStream counts the current message as a stream frame, which may arrive at a far higher rate than
// gossip. Only the handler that was passed to Serve may call it.
func (c *Conn) MeterAsStream() { c.meter.discount() }

// next reads one message. If the neighbour exceeds its rate, next pauses first, and TCP flow control
// slows the neighbour down.
func (c *Conn) next() ([]byte, error) {
	loop.Sleep(c.ctx, c.meter.pause(time.Now()))
	c.meter.startMessage()
	c.activity.partial.Store(false)
	return c.Session.In.Next()
}

// Close ends the connection and waits for its goroutines.
func (c *Conn) Close(cause error) {
	c.Fail(cause)
	<-c.closed
	c.Out.Close()
	if c.heartbeat != nil && c.heartbeat.Stop() {
		c.beating.Done()
	}
	c.beating.Wait()
	c.writers.Wait()
}

// Stats returns the bytes sent and received after the handshake began, and the latest round-trip
// time, which is zero if it is unknown.
func (c *Conn) Stats() (sent, received uint64, rtt time.Duration) {
	return c.sent.Load(), c.received.Load(), c.probe.rtt()
}

// reader counts received bytes. After the handshake it also enforces the read timeout.
type reader struct{ c *Conn }

func (r reader) Read(b []byte) (int, error) {
	c := r.c
	if c.Session != nil && c.meter.progressed() {
		if err := c.conn.SetReadDeadline(time.Now().Add(c.t.Timeouts.Read)); err != nil {
			return 0, err
		}
	}
	n, err := c.conn.Read(b)
	c.received.Add(uint64(n))
	c.meter.count(n)
	if n > 0 {
		c.noteHeard()
		c.activity.partial.Store(true)
	}
	return n, err
}

// maxBatch is how many bytes the writer gathers for one system call, and maxBulkBatch replaces it for
// stream frames.
const (
	maxBatch     = 8 << 10
	maxBulkBatch = 96 << 10
)

// write empties the outbox and returns, so an idle connection has no writer goroutine.
func (c *Conn) write(encode TopologyEncoder) {
	bufp := c.t.buffers.Get().(*[]byte)
	defer wire.KeepBuffer(&c.t.buffers, bufp)
	for {
		buf, done, err := c.fill((*bufp)[:0], encode)
		if err == nil {
			err = c.writeAll(buf)
		}
		for _, f := range done {
			f()
		}
		*bufp = buf
		if err != nil {
			if !reason.ClosedByRemote(err) { // otherwise the reader may still find the neighbour's reason
				c.Fail(reason.Explain(err))
			}
			c.Out.Close()
			return
		}
		if len(buf) == 0 && c.Out.Idle() {
			return
		}
	}
}

// fill appends one batch of frames to buf. It returns the functions to call after writing them.
func (c *Conn) fill(buf []byte, encode TopologyEncoder) (_ []byte, done []func(), err error) {
	entries := 0 // bytes
	emit := func(msg []byte) (err error) {
		c.noteWritten(msg)
		if len(msg) > 2 && msg[0] == wire.TagDelta && msg[1] == wire.DeltaEntries {
			entries += len(msg)
		}
		buf, err = c.Session.Out.Append(buf, msg)
		return err
	}
	for limit := maxBatch; len(buf) < limit && err == nil; {
		w, ok := c.Out.Next()
		if !ok {
			break
		}
		if w.Done != nil {
			done = append(done, w.Done)
		}
		if w.All || w.Topology != nil {
			scratch := c.t.buffers.Get().(*[]byte)
			err = encode(w, scratch, emit)
			wire.KeepBuffer(&c.t.buffers, scratch)
		}
		for i := 0; i < len(w.Messages) && err == nil; i++ {
			err = emit(w.Messages[i])
		}
		if w.Bulk {
			block.Put(w.Messages[0])
			limit = maxBulkBatch
		}
	}
	if entries == 0 || err != nil {
		return buf, done, err
	}

	if fence := c.fenceAfter(entries, time.Now()); fence != nil {
		err = emit(fence)
	}
	return buf, done, err
}

func (c *Conn) writeAll(buf []byte) error {
	for part := range slices.Chunk(buf, maxWrite) {
		if err := c.conn.SetWriteDeadline(time.Now().Add(c.t.Timeouts.Write)); err != nil {
			return err
		}
		n, err := c.conn.Write(part)
		c.sent.Add(uint64(n))
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("%w: %w", reason.ErrStuck, err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Unanswered reports whether the remote host has stopped acknowledging data. The kernel of a busy or
// suspended peer still acknowledges, so this distinguishes a dead host from a slow process.
func (c *Conn) Unanswered() bool { return c.t.Unanswered(c.conn) }

// Rerouted reports whether the routing table now chooses a different source address for the
// neighbour, because the host's address changed or an uplink failed. A new connection may then work.
func (c *Conn) Rerouted() bool {
	now := sourceFor(c.Remote)
	return c.Source.IsValid() && now.IsValid() && now != c.Source
}

// WatchPreferredSource makes Rerouted compare with the routing table's present choice, for a connection that
// was dialled from another address on purpose. It must be called before the connection is shared.
func (c *Conn) WatchPreferredSource() {
	if _, ok := c.conn.(*net.TCPConn); ok {
		c.Source = sourceFor(c.Remote)
	}
}

// initialSource returns the value for Source. On an inbound connection the neighbour chose the local
// address, so the routing table has to be asked.
func (c *Conn) initialSource() netip.Addr {
	if _, ok := c.conn.(*net.TCPConn); ok && !c.Outbound {
		return sourceFor(c.Remote)
	}
	return c.Local.Addr()
}

// Refuse writes a last message to a neighbour that will not be served. It replaces Serve.
func (c *Conn) Refuse(msg []byte) {
	if frame, err := c.Session.Out.Append(nil, msg); err == nil {
		_ = c.writeAll(frame)
	}
}

// Exchange writes one message and reads one message, between Handshake and Serve. The result is valid
// until the next read.
func (c *Conn) Exchange(msg []byte) ([]byte, error) {
	frame, err := c.Session.Out.Append(nil, msg)
	if err == nil {
		err = c.writeAll(frame)
	}
	if err != nil {
		return nil, err
	}
	return c.next()
}

// Acknowledged reports whether the remote kernel has acknowledged everything that was written. It
// reports false if that is unknown.
func (c *Conn) Acknowledged() bool { return acknowledged(c.conn) }
