package netstack

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// sockets is the part of package net that a Port provides.
type sockets interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
	Listen(network, address string) (net.Listener, error)
	ListenPacket(network, address string) (net.PacketConn, error)
}

type tcpConn interface {
	net.Conn
	CloseRead() error
	CloseWrite() error
	SetLinger(int) error
}

// A script uses the sockets of two hosts, 10.1.0.1 and 10.1.0.2, and records the results of its calls.
type script struct {
	*testing.T
	a, b    sockets
	results []string
}

// TestSameAsPackageNet runs each script with package net on Linux and with two Ports, and compares the
// results, including the texts and the types of errors.
func TestSameAsPackageNet(t *testing.T) {
	for name, run := range scripts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := labtest.New(t)
			a, err := l.Host("a")
			require.NoError(t, err)
			b, err := l.Host("b")
			require.NoError(t, err)
			_, err = l.Link(a, b, lab.LinkConfig{A: netip.MustParsePrefix("10.1.0.1/16"), B: netip.MustParsePrefix("10.1.0.2/16")})
			require.NoError(t, err)
			linux := &script{T: t, a: a, b: b}
			run(linux)

			synctest.Test(t, func(t *testing.T) {
				ports := &script{T: t}
				ports.a, ports.b = cable(t, nil)
				run(ports)
				require.Equal(t, linux.results, ports.results)
			})
		})
	}
}

var ephemeralPort = regexp.MustCompile(`:\d{5}\b`)

// note records the results of a call.
func (s *script) note(results ...any) {
	text := ""
	for _, r := range results {
		if err, ok := r.(error); ok {
			r = describe(err)
		}
		text += fmt.Sprint(r, "; ")
	}
	s.results = append(s.results, ephemeralPort.ReplaceAllString(text, ":PORT"))
}

func describe(err error) string {
	op, ok := errors.AsType[*net.OpError](err) // the lab adds the name of the host
	if !ok {
		return err.Error()
	}
	errno, _ := errors.AsType[syscall.Errno](op)
	text := strings.Replace(op.Error(), context.DeadlineExceeded.Error(), "i/o timeout", 1)
	return fmt.Sprintf("%s (errno %d, timeout %t, closed %t)", text, errno, op.Timeout(), errors.Is(op, net.ErrClosed))
}

// settle waits for the packets in flight. Linux delivers them within the system call that sends them,
// unless it is short of CPU time.
func (s *script) settle() { time.Sleep(100 * time.Millisecond) }

// keep closes a socket at the end of the test, and ends its calls if they hang.
func (s *script) keep(socket interface{ Close() error }, err error) {
	require.NoError(s, err)
	s.Cleanup(func() { _ = socket.Close() })
	require.NoError(s, socket.(interface{ SetDeadline(time.Time) error }).SetDeadline(time.Now().Add(patience)))
}

func (s *script) listen(address string) net.Listener {
	l, err := s.b.Listen("tcp4", address)
	s.keep(l, err)
	return l
}

func (s *script) listenUDP(address string) net.PacketConn {
	c, err := s.b.ListenPacket("udp4", address)
	s.keep(c, err)
	return c
}

func (s *script) dial(network, address string) net.Conn {
	c, err := s.a.DialContext(s.Context(), network, address)
	s.keep(c, err)
	return c
}

func (s *script) accept(l net.Listener) tcpConn {
	c, err := l.Accept()
	s.keep(c, err)
	return c.(tcpConn)
}

func (s *script) connect() (client, server tcpConn) {
	l := s.listen(":80")
	return s.dial("tcp", "10.1.0.2:80").(tcpConn), s.accept(l)
}

func (s *script) read(c net.Conn) { s.note(c.Read(make([]byte, 100))) }

func (s *script) write(c net.Conn) {
	s.note(c.Write([]byte("hello")))
	s.settle()
}

func (s *script) reset(c tcpConn) {
	s.note(c.SetLinger(0), c.Close())
	s.settle()
}

// during calls interrupt while a call is blocked.
func (s *script) during(call func() (int, error), interrupt func() error) {
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, err = call()
	}()
	s.settle()
	s.note(interrupt())
	<-done
	s.note(err)
}

func reading(c net.Conn) func() (int, error) {
	return func() (int, error) { return c.Read(make([]byte, 100)) }
}
