package pake

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/gcmchain"
	"github.com/overweave/overweave/internal/base/ratelimit"
)

// closeTimeout is the longest that Close waits for a peer that does not read. It is the same as in crypto/tls.
const closeTimeout = 5 * time.Second

var errHandshakeCancelled = errors.New("cancelled by the context of HandshakeContext")

// A Conn is a [net.Conn] that is encrypted, and authenticated by a password. It is safe for concurrent
// use. Get it from a [Dialer], a [Listener], [Client] or [Server], and call Close when you are done.
//
// The first call of Read, Write, CloseWrite or HandshakeContext starts the handshake. If the handshake
// fails, the underlying connection is closed, and these methods return the error. At both ends, the
// error for a wrong password wraps [ErrPassword]. If the peer sends data of another protocol, the error
// wraps [ErrMalformed].
//
// An expired deadline never breaks the connection, even during the handshake or in the middle of a
// record. Extend the deadline, and continue as you would with TCP. Set deadlines on the Conn, because a
// deadline of the underlying connection makes the handshake or Write fail permanently. A permanent
// error never has a Timeout method that returns true, and never matches [os.ErrDeadlineExceeded].
type Conn struct {
	conn      net.Conn
	closeConn func() error // closes conn once
	closed    atomic.Bool
	in        *reader
	out       *writer
	password  atomic.Pointer[string] // nil until the peer has proved that it knows a password

	startHandshake  func() // does nothing after the first call
	cancelHandshake context.CancelCauseFunc
	handshakeDone   chan struct{}
	handshakeErr    error // set before handshakeDone is closed
}

// Client returns the client end of a secure connection over conn, which must be a reliable stream.
// The Conn owns conn. If config is invalid, the handshake fails without sending anything.
//
// The server waits only [Config.HandshakeTimeout] for the client. If you do not use the connection
// right away, call [Conn.HandshakeContext].
func Client(conn net.Conn, config Config) *Conn {
	return newConn(conn, handshake{config: config, client: true, entropy: systemEntropy()})
}

// Server is like [Client], but returns the server end.
//
// Server limits password guessing as a [Listener] does. All its calls in a process count against the same
// limits, whereas each listener has limits of its own.
func Server(conn net.Conn, config Config) *Conn {
	return newConn(conn, handshake{config: config, entropy: systemEntropy(), guesses: &serverGuesses})
}

// serverGuesses limits the handshakes of Server. It has to be package-level state: each guess arrives on
// a new connection, and a Config is a value, so two calls of Server have nothing else in common.
var serverGuesses ratelimit.Guesses

func newConn(conn net.Conn, h handshake) *Conn {
	h.config.Passwords = slices.Clone(h.config.Passwords)
	ctx, cancel := context.WithCancelCause(context.Background())

	c := &Conn{
		conn:            conn,
		closeConn:       sync.OnceValue(conn.Close),
		cancelHandshake: cancel,
		handshakeDone:   make(chan struct{}),
	}
	h.password = &c.password
	c.startHandshake = sync.OnceFunc(func() { go c.runHandshake(ctx, h) })

	// The handshake holds both gates from the start.
	c.in = &reader{conn: conn, abort: c.abort, gate: gate{apply: conn.SetReadDeadline, held: true}}
	c.in.idle = make([]byte, idleBufferSize)
	c.out = &writer{conn: conn, gate: gate{apply: conn.SetWriteDeadline, held: true}}
	return c
}

// runHandshake gives the reader and the writer their keys or the error, and then lets them run.
func (c *Conn) runHandshake(ctx context.Context, h handshake) {
	defer c.in.gate.release()
	defer c.out.gate.release()
	defer close(c.handshakeDone)

	key, err := h.run(ctx, c.conn, c.abort)
	if err != nil {
		c.abort()
		c.handshakeErr = handshakeError(err)
		c.in.err = c.handshakeErr
		c.out.err = c.handshakeErr
		return
	}

	own, remote := serverLabel, clientLabel
	if h.client {
		own, remote = remote, own
	}
	c.out.chain = gcmchain.New(key, own)
	c.in.chain = gcmchain.New(key, remote)
}

// handshakeError returns the error that all calls report after the handshake has failed with err.
func handshakeError(err error) error {
	if errors.Is(err, ErrPassword) || errors.Is(err, ErrMalformed) {
		return err // it already names the package
	}
	return fmt.Errorf("pake: handshake: %w", permanent(err))
}

// abort closes the underlying connection without a close record.
func (c *Conn) abort() {
	_ = c.closeConn() // Close reports the error
}

// HandshakeContext starts the handshake if necessary, and waits for its result. If it returns nil, the
// peer knows the password. Like Read, it returns early when the read deadline passes.
//
// If ctx ends first, the handshake fails and the error wraps the context's error. Once HandshakeContext
// has returned, ctx has no effect. [Config.HandshakeTimeout] applies in addition to ctx.
func (c *Conn) HandshakeContext(ctx context.Context) error {
	// AfterFunc calls its function asynchronously, so the handshake could outrun an expired context.
	cancel := func() { c.cancelHandshake(errHandshakeCancelled) }
	if ctx.Err() != nil {
		cancel()
	}
	stop := context.AfterFunc(ctx, cancel)
	defer stop()

	c.startHandshake()
	err := c.in.gate.wait()
	if chans.IsClosed(c.handshakeDone) {
		err = c.handshakeErr
	}

	if errors.Is(err, errHandshakeCancelled) && ctx.Err() != nil {
		return fmt.Errorf("pake: handshake: %w", ctx.Err())
	}
	return err
}

// UsesPassword reports whether the peer has authenticated with password. A server that accepts several
// passwords can use it to tell its clients apart, or to find the clients that still have an old password.
// The result does not depend on which passwords the [Listener] accepts now, nor on whether the
// connection is still open.
//
// UsesPassword does not start the handshake or wait for it, and returns false until the peer is
// authenticated. Call it after a successful Read or HandshakeContext, for example in an HTTP handler.
func (c *Conn) UsesPassword(password string) bool {
	used := c.password.Load()
	return used != nil && subtle.ConstantTimeCompare([]byte(*used), []byte(password)) == 1
}

// Read reads decrypted data. It returns [io.EOF] only after the peer has called Close or CloseWrite and
// all of its data has arrived. If the underlying connection ends before that, the error wraps
// [io.ErrUnexpectedEOF]. If data was modified in transit, the error wraps
// [github.com/overweave/overweave/crypto.ErrOpen]. Any error other than io.EOF or an expired deadline
// closes the underlying connection.
func (c *Conn) Read(p []byte) (int, error) {
	c.startHandshake()
	return c.in.read(p)
}

// Write encrypts and sends p. After a timeout, the first n bytes still reach the peer without further
// calls, provided that the connection stays open. To continue, extend the deadline and write p[n:].
func (c *Conn) Write(p []byte) (n int, err error) {
	c.startHandshake()
	return c.out.write(p)
}

// CloseWrite ends the sending direction, so that the peer reads [io.EOF] after the data. The peer can
// still send. CloseWrite obeys the write deadline, and may be called again after a timeout. It does not
// shut down the underlying connection.
//
// If the latest Write has failed, the data is incomplete, so CloseWrite fails too. Write the rest of the
// data first, or call Close.
func (c *Conn) CloseWrite() error {
	c.startHandshake()
	return c.out.closeWrite()
}

// Close interrupts all other calls, ends the sending direction as CloseWrite does, and closes the
// underlying connection. If the peer is not reading, Close gives up and returns a timeout after 5
// seconds, or at the write deadline if that is earlier. Close ignores a deadline that has already
// expired, so that a peer that is reading still gets a clean end. Further calls return [net.ErrClosed].
//
// If Close interrupts a Write, or if the latest Write has failed, the data is incomplete. Close then
// returns immediately, and the peer reads an error instead of [io.EOF]. To abort a connection in this
// way on purpose, close [Conn.NetConn] first.
//
// Only a response from the peer's application confirms that your data has arrived. Reading io.EOF does
// not confirm it, because the peer may have closed the connection without reading everything. TCP may
// also drop data that is still in transit when a connection is closed with unread input.
func (c *Conn) Close() error {
	if c.closed.Swap(true) {
		return net.ErrClosed
	}
	c.in.gate.close()
	c.out.gate.close()
	c.cancelHandshake(net.ErrClosed)

	if !chans.IsClosed(c.handshakeDone) || c.handshakeErr != nil {
		return c.closeConn()
	}

	// The peer may be blocked in its own Write or Close, and would then never read the close record.
	go c.in.discard()

	// A timer also works with connections that do not support deadlines.
	timer := time.AfterFunc(c.out.gate.limit(closeTimeout), c.abort)
	err := c.out.finish()
	if !timer.Stop() {
		c.abort()
		return fmt.Errorf("pake: close: the peer is not reading: %w", os.ErrDeadlineExceeded)
	}
	return cmp.Or(err, c.closeConn())
}

// NetConn returns the underlying connection. Reading from it or writing to it corrupts the stream.
func (c *Conn) NetConn() net.Conn { return c.conn }

// LocalAddr returns the local address of the underlying connection.
func (c *Conn) LocalAddr() net.Addr { return c.conn.LocalAddr() }

// RemoteAddr returns the remote address of the underlying connection.
func (c *Conn) RemoteAddr() net.Addr { return c.conn.RemoteAddr() }

// SetDeadline sets the read and write deadlines. The zero time means no deadline.
func (c *Conn) SetDeadline(t time.Time) error {
	return cmp.Or(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline sets the deadline for current and future calls of Read and HandshakeContext.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.in.gate.setDeadline(t) }

// SetWriteDeadline sets the deadline for current and future calls of Write and CloseWrite. It also
// limits a later call of [Conn.Close].
func (c *Conn) SetWriteDeadline(t time.Time) error { return c.out.gate.setDeadline(t) }
