package dnsserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

	"github.com/overweave/overweave/internal/engine/fdstore"
	"github.com/overweave/overweave/internal/engine/sockerr"
)

// Sockets is a pair of UDP and TCP sockets bound to the same address. It is safe for concurrent
// use.
type Sockets struct {
	udp *net.UDPConn
	tcp *net.TCPListener

	closeOnce sync.Once
	closeErr  error
}

// listenTries is how often Listen tries to find a port that is free for both protocols.
const listenTries = 16

// Listen binds UDP and TCP sockets to an IP address and port, such as "10.32.0.1:53", "[::1]:53" or
// "0.0.0.0:53". If the port is 0, Listen picks a port that is free for both protocols.
func Listen(addr string) (*Sockets, error) { return listenWith(&net.ListenConfig{}, addr) }

// ListenAhead is like [Listen], but can bind an address that the host does not have yet, such as
// the address of a bridge that another program creates at boot. This works only on Linux.
func ListenAhead(addr string) (*Sockets, error) {
	return listenWith(&net.ListenConfig{Control: freeBind}, addr)
}

func listenWith(c *net.ListenConfig, addr string) (*Sockets, error) {
	ap, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, fmt.Errorf("dnsserver: listen: want an IP address and a port: %w", err)
	}
	for try := 1; ; try++ {
		s, err := listen(c, ap)
		if err == nil {
			return s, nil
		}
		if ap.Port() != 0 || try == listenTries || !errors.Is(sockerr.Portable(err), syscall.EADDRINUSE) {
			return nil, fmt.Errorf("dnsserver: %w", err)
		}
	}
}

func listen(c *net.ListenConfig, ap netip.AddrPort) (*Sockets, error) {
	family := "" // "[::]" accepts both IP families, but "0.0.0.0" must accept only IPv4
	if ap.Addr().Is4() {
		family = "4"
	}
	listener, err := c.Listen(context.Background(), "tcp"+family, ap.String())
	if err != nil {
		return nil, err
	}
	tcp := listener.(*net.TCPListener)
	port := tcp.Addr().(*net.TCPAddr).AddrPort().Port()
	conn, err := c.ListenPacket(context.Background(), "udp"+family, netip.AddrPortFrom(ap.Addr(), port).String())
	if err != nil {
		_ = tcp.Close()
		return nil, err
	}
	udp := conn.(*net.UDPConn)
	if ap.Addr().IsUnspecified() {
		noteDestinations(udp)
	}
	return &Sockets{udp: udp, tcp: tcp}, nil
}

// FileSockets returns the sockets whose files [Sockets.Files] has returned, usually in an earlier
// process. It duplicates the files, so the caller must still close them.
func FileSockets(files []*os.File) (*Sockets, error) {
	if len(files) != 2 {
		return nil, fmt.Errorf("dnsserver: got %d files, want a UDP and a TCP socket", len(files))
	}
	udp, err := fdstore.UDPConn(files[0])
	if err != nil {
		return nil, fmt.Errorf("dnsserver: %w", err)
	}
	tcp, err := fdstore.TCPListener(files[1])
	if err != nil {
		_ = udp.Close()
		return nil, fmt.Errorf("dnsserver: %w", err)
	}
	s := &Sockets{udp: udp, tcp: tcp}
	if udp.LocalAddr().String() != tcp.Addr().String() {
		_ = s.Close()
		return nil, fmt.Errorf("dnsserver: sockets are bound to different addresses, %s and %s", udp.LocalAddr(), tcp.Addr())
	}
	return s, nil
}

// Files returns duplicates of the sockets' descriptors, for [FileSockets]. While the files are open,
// the kernel queues queries instead of refusing them, even after Close. It works only on Linux.
func (s *Sockets) Files() ([]*os.File, error) { return fdstore.Dup[syscall.Conn](s.udp, s.tcp) }

// noteDestinations asks the kernel to report the destination address of each datagram, so that a
// wildcard socket can send the response from that address. Errors are ignored: the option for the
// other IP family may not apply, and on systems without these options the kernel picks the source
// address.
func noteDestinations(udp *net.UDPConn) {
	_ = ipv4.NewPacketConn(udp).SetControlMessage(ipv4.FlagDst|ipv4.FlagInterface, true)
	_ = ipv6.NewPacketConn(udp).SetControlMessage(ipv6.FlagDst|ipv6.FlagInterface, true)
}

// Addr returns the address to which the sockets are bound.
func (s *Sockets) Addr() netip.AddrPort {
	ap := s.tcp.Addr().(*net.TCPAddr).AddrPort()
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}

// interrupt makes pending and later calls to read and accept fail. Responses can still be sent.
func (s *Sockets) interrupt() {
	_ = s.udp.SetReadDeadline(longAgo) // both calls fail only if the socket is closed
	_ = s.tcp.SetDeadline(longAgo)
}

// longAgo is a deadline that has passed.
var longAgo = time.Unix(1, 0)

// Close closes both sockets. Blocked calls return an error that wraps [net.ErrClosed]. Close is
// idempotent.
func (s *Sockets) Close() error {
	s.closeOnce.Do(func() { s.closeErr = errors.Join(s.udp.Close(), s.tcp.Close()) })
	return s.closeErr
}
