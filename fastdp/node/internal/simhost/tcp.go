package simhost

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/simdelay"
)

// maxSYNs is how often Linux repeats a SYN before it begins to back off.
const maxSYNs = 5

// tcpStack implements mesh.Network for a process.
type tcpStack struct{ process *process }

var _ simdelay.Network = tcpStack{}

func (s tcpStack) host() *Host { return s.process.kernel.host }

func (s tcpStack) Resolve(ctx context.Context, name string) ([]netip.Addr, error) {
	h := s.host()
	return h.net.tcp.Host(h.addr).Resolve(ctx, name)
}

func (s tcpStack) Listen(context.Context, netip.AddrPort) (net.Listener, error) {
	return tcpListener{s.process.newHandle()}, nil
}

func (s tcpStack) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	if err := s.process.life.AwaitResume(); err != nil {
		return nil, err
	}

	// Unlike meshtest, Linux repeats a SYN that gets no answer.
	h := s.host()
	for sent := 0; sent < maxSYNs && h.net.isBlocked(TCP, h.addr, to.Addr()); sent++ {
		if err := backoff.Sleep(ctx, time.Second); err != nil {
			return nil, err
		}
	}

	conn, err := h.net.tcp.Host(h.addr).Dial(ctx, from, to)
	if err != nil {
		return nil, err
	}
	return s.process.adopt(conn), nil
}

func (s tcpStack) ChannelDelay(name string) time.Duration { return s.host().delays.ofChannel(name) }

type tcpListener struct{ handle }

func (l tcpListener) Addr() net.Addr { return l.process.sockets.listener.Addr() }

func (l tcpListener) Accept() (net.Conn, error) {
	conns, err := l.process.sockets.backlog.Read(l.Handle, 1)
	if err != nil {
		return nil, err
	}
	return l.process.adopt(conns[0]), nil
}

// A tcpConn is a connection of a process.
type tcpConn struct {
	net.Conn
	handle

	lateUntil time.Time // when the last late segment arrived; belongs to the reader
}

// adopt returns a handle for a connection. The kernel closes the connection together with the handle.
func (p *process) adopt(conn net.Conn) net.Conn {
	c := &tcpConn{Conn: conn, handle: p.newHandle()}
	context.AfterFunc(c.Context(), func() {
		_ = conn.SetReadDeadline(time.Now()) // unblocks the reader
		_ = p.life.AwaitResume()             // the output of a stall goes first
		_ = conn.Close()
	})
	return c
}

func (c *tcpConn) Close() error { return c.handle.Close() }

func (c *tcpConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)

	// The data that has queued behind a late segment arrives together with that segment.
	if n > 0 && time.Now().After(c.lateUntil) {
		if d := c.process.kernel.host.delays.ofSegment(); d > 0 {
			_ = backoff.Sleep(c.Context(), d) // AwaitResume checks the context
			c.lateUntil = time.Now()
		}
	}

	if err := c.AwaitResume(); err != nil {
		return 0, err
	}
	return n, err
}

func (c *tcpConn) Write(b []byte) (int, error) {
	host := c.process.kernel.host
	host.net.observer.Exposed(host, b)
	host.net.meter.Load().countTCP(host.addr, c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr(), len(b))

	data := slices.Clone(b)
	err := c.Output(func() {
		_, _ = c.Conn.Write(data) // the reader reports a broken connection
	})
	if err != nil {
		return 0, err
	}
	return len(b), nil
}
