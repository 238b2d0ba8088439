package main

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// acceptPause is the time to wait after a failed accept, which usually means that no descriptor is free.
const acceptPause = 100 * time.Millisecond

// serve relays each client of l to the connection that open returns for that client. When ctx is canceled,
// it closes l, resets all connections, and returns.
func serve(ctx context.Context, l net.Listener, log *slog.Logger, open func(client net.Conn) (net.Conn, error)) {
	if addr, ok := l.Addr().(*net.TCPAddr); ok && !addr.IP.IsLoopback() {
		log.Warn("other machines can use this port to enter the network, without a password", "addr", addr)
	}
	defer closeOnCancel(ctx, l)()
	var clients sync.WaitGroup
	defer clients.Wait()
	for {
		client, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			log.Warn("cannot accept a connection", "err", err)
			time.Sleep(acceptPause)
			continue
		}
		clients.Go(func() {
			defer closeOnCancel(ctx, client)()
			server, err := open(client)
			if err != nil {
				if ctx.Err() == nil {
					log.Warn("connection failed", "err", err)
				}
				return
			}
			defer closeOnCancel(ctx, server)()
			relay(client, server)
		})
	}
}

// closeOnCancel closes c when ctx is canceled, or when the result is called.
func closeOnCancel(ctx context.Context, c io.Closer) (closeNow func()) {
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	return func() {
		stop()
		_ = c.Close()
	}
}

// relay copies data until both directions have ended, and closes the connections. A client that has finished
// sending still gets its response. If either connection fails, the other connection is reset, so that no
// program mistakes a truncated stream for a complete stream.
func relay(client, server net.Conn) {
	a, b := newEnd(client), newEnd(server)
	var upload sync.WaitGroup
	upload.Go(func() { a.copyTo(b) })
	b.copyTo(a)
	upload.Wait()
	for _, c := range []net.Conn{client, server} {
		resetOnClose(c, a.failed.Load() || b.failed.Load())
		_ = c.Close()
	}
}

// writeGrace limits how long the end of a stream is delayed for a write that is in progress.
const writeGrace = time.Second

// An end is one of the two connections of a relay.
type end struct {
	conn    net.Conn
	writing chan struct{} // a mutex with a timeout, held until the result of a write has been stored
	failed  atomic.Bool
}

func newEnd(c net.Conn) *end {
	resetOnClose(c, true) // this also covers an interrupt or a crash of this program
	return &end{conn: c, writing: make(chan struct{}, 1)}
}

// copyTo copies one direction, and passes on how it has ended.
func (e *end) copyTo(to *end) {
	_, err := io.Copy(to, e.conn)
	switch {
	case err == nil && e.intact():
		closeWrite(to.conn)
	case err != nil && to.failed.Load():
		// The other direction may still have data, such as a server's reason for refusing an upload.
		// It resets the connections when it has passed the data on, or when the receiver is too slow.
		_ = e.conn.SetWriteDeadline(time.Now().Add(writeGrace))
	default:
		e.failed.Store(true)
		_ = e.conn.Close()
		_ = to.conn.Close()
	}
}

func (e *end) Write(b []byte) (int, error) {
	e.writing <- struct{}{}
	defer func() { <-e.writing }()
	n, err := e.conn.Write(b)
	if err != nil {
		e.failed.Store(true)
	}
	return n, err
}

// intact reports whether an EOF is an orderly end. A socket reports a reset to only one call. If that call
// is a write, the next read returns EOF, so intact waits for the result of a concurrent write.
func (e *end) intact() bool {
	select {
	case e.writing <- struct{}{}:
		<-e.writing
	case <-time.After(writeGrace): // a write that still blocks has not seen a reset
	}
	return !e.failed.Load()
}

// resetOnClose selects whether Close aborts a connection with a TCP reset, or ends it in an orderly way.
func resetOnClose(c net.Conn, reset bool) {
	seconds := -1
	if reset {
		seconds = 0
	}
	if tcp, ok := c.(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(seconds) // it fails if the connection is closed
	}
}

func closeWrite(c net.Conn) {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
	}
}
