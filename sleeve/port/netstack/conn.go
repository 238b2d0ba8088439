package netstack

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/waiter"
)

// keepAlive is both the idle time before the first TCP keep-alive probe and the interval between
// probes. The connection fails after nine unanswered probes. Package net uses the same values.
const keepAlive = 15 * time.Second

// conn is a TCP connection.
type conn struct {
	*socket
	// writing holds a token during a Write. It is a channel because a goroutine that waits for a mutex
	// stops the clock of a testing/synctest bubble.
	writing chan struct{}
}

var _ net.Conn = (*conn)(nil)

func newConn(s *socket, remote netip.AddrPort) *conn {
	idle, interval := tcpip.KeepaliveIdleOption(keepAlive), tcpip.KeepaliveIntervalOption(keepAlive)
	_, _ = s.ep.SetSockOpt(&idle), s.ep.SetSockOpt(&interval) // never fail
	s.ep.SocketOptions().SetKeepAlive(true)
	s.localAddr, s.remoteAddr = net.TCPAddrFromAddrPort(s.local()), net.TCPAddrFromAddrPort(remote)
	return &conn{socket: s, writing: make(chan struct{}, 1)}
}

// Read implements [net.Conn].
func (c *conn) Read(b []byte) (n int, err error) {
	if len(b) == 0 && !c.isClosed() {
		return 0, nil
	}
	w := tcpip.SliceWriter(b)
	err = c.wait(waiter.ReadableEvents, &c.read, func() tcpip.Error {
		result, err := c.ep.Read(&w, tcpip.ReadOptions{})
		n = result.Count
		return err
	})
	if n > 0 {
		c.ep.ModerateRecvBuf(n)
		return n, nil
	}
	if err == io.EOF {
		return 0, io.EOF
	}
	return 0, c.fail("read", "read", err)
}

// Write implements [net.Conn]. The bytes of concurrent calls are not interleaved.
func (c *conn) Write(b []byte) (n int, err error) {
	c.writing <- struct{}{} // a deadline or Close also ends the Write that holds the token
	defer func() { <-c.writing }()
	var r bytes.Reader
	for first := true; err == nil && (n < len(b) || first); first = false {
		err = c.wait(waiter.WritableEvents, &c.write, func() tcpip.Error {
			r.Reset(b[n:])
			written, err := c.ep.Write(&r, tcpip.WriteOptions{})
			n += int(written)
			return err
		})
	}
	return n, c.fail("write", "write", err)
}

// CloseRead shuts down the reading side.
func (c *conn) CloseRead() error { return c.shutdown(tcpip.ShutdownRead) }

// CloseWrite shuts down the writing side: the other end reads io.EOF.
func (c *conn) CloseWrite() error { return c.shutdown(tcpip.ShutdownWrite) }

// SetLinger is like [net.TCPConn.SetLinger]. After SetLinger(0), Close discards unsent data and resets the
// connection. Close never blocks, so all other values select the default.
func (c *conn) SetLinger(sec int) error {
	c.ep.SocketOptions().SetLinger(tcpip.LingerOption{Enabled: sec == 0})
	return c.checkOpen()
}

func (c *conn) shutdown(how tcpip.ShutdownFlags) error {
	if c.isClosed() {
		return c.fail("close", "shutdown", net.ErrClosed)
	}
	return c.fail("close", "shutdown", c.failure(c.ep.Shutdown(how)))
}

// LocalAddr implements [net.Conn].
func (c *conn) LocalAddr() net.Addr { return c.localAddr }

// RemoteAddr implements [net.Conn].
func (c *conn) RemoteAddr() net.Addr { return c.remoteAddr }

// listener accepts TCP connections.
type listener struct{ *socket }

var _ net.Listener = (*listener)(nil)

// Accept implements [net.Listener].
func (l *listener) Accept() (net.Conn, error) {
	var accepted *socket
	var remote tcpip.FullAddress
	err := l.wait(waiter.ReadableEvents, &l.read, func() tcpip.Error {
		ep, queue, err := l.ep.Accept(&remote)
		if err == nil {
			accepted = newSocket(l.network, ep, queue, l.portClosed)
		}
		return err
	})
	if err != nil {
		return nil, opError("accept", l.network, nil, l.localAddr, callError("accept", err))
	}
	return newConn(accepted, accepted.toAddrPort(remote, nil)), nil
}

// Close implements [net.Listener].
func (l *listener) Close() error {
	if l.socket.Close() != nil {
		return opError("close", l.network, nil, l.localAddr, net.ErrClosed)
	}
	return nil
}

// Addr implements [net.Listener].
func (l *listener) Addr() net.Addr { return l.localAddr }
