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

	"github.com/overweave/overweave/internal/base/descriptor"
	"github.com/overweave/overweave/internal/base/sockerr"
)

// Sockets is a pair of UDP and TCP sockets bound to the same address. It is safe for concurrent
// use.
type Sockets struct {
	udp      *net.UDPConn
	tcp      *net.TCPListener
	wildcard bool // bound to all addresses, so a server refuses strangers

	closeOnce sync.Once
	closeErr  error
}

// listenTries is how often Listen tries to find a port that is free for both protocols.
const listenTries = 16

// Listen binds UDP and TCP sockets to the same address and port. As for [net.Listen], the address has
// the form "host:port", as in "10.32.0.1:53", "[::1]:53", "localhost:53" or ":53".
//
// If the host is empty or "[::]", the sockets listen on all addresses of both IP versions, or of IPv4
// if the system lacks IPv6. Unlike in package net, "0.0.0.0" listens only on IPv4. In all three cases,
// a server refuses strangers by default; see the package comment.
//
// If the port is 0, Listen picks a port that is free for both protocols, and [Sockets.Addr] returns it.
func Listen(addr string) (*Sockets, error) { return listenWith(&net.ListenConfig{}, addr) }

// ListenAhead is like [Listen], but can bind an address that the host does not have yet, such as
// the address of a bridge that another program creates at boot. This works only on Linux.
func ListenAhead(addr string) (*Sockets, error) {
	return listenWith(&net.ListenConfig{Control: freeBind}, addr)
}

func listenWith(c *net.ListenConfig, addr string) (*Sockets, error) {
	// Package net would listen on all addresses, but an empty string is usually a missing setting.
	if addr == "" {
		return nil, errors.New(`dnsserver: listen: missing address; want a host and a port, or only a port as in ":53"`)
	}

	// A name may have several addresses, and both sockets must get the same address.
	resolved, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("dnsserver: listen on %q: %w", addr, err)
	}

	for try := 1; ; try++ {
		s, err := listen(c, *resolved)
		if err == nil {
			return s, nil
		}
		if resolved.Port != 0 || try == listenTries || !errors.Is(sockerr.Portable(err), syscall.EADDRINUSE) {
			return nil, fmt.Errorf("dnsserver: %w", err)
		}
	}
}

func listen(c *net.ListenConfig, addr net.TCPAddr) (*Sockets, error) {
	family := "" // "[::]" accepts both IP families, but "0.0.0.0" must accept only IPv4
	if addr.IP.To4() != nil {
		family = "4"
	}

	tcp, err := c.Listen(context.Background(), "tcp"+family, addr.String())
	if err != nil {
		return nil, err
	}

	addr.Port = tcp.Addr().(*net.TCPAddr).Port
	udp, err := c.ListenPacket(context.Background(), "udp"+family, addr.String())
	if err != nil {
		_ = tcp.Close()
		return nil, err
	}

	return newSockets(udp.(*net.UDPConn), tcp.(*net.TCPListener)), nil
}

func newSockets(udp *net.UDPConn, tcp *net.TCPListener) *Sockets {
	s := &Sockets{udp: udp, tcp: tcp}
	s.wildcard = s.Addr().Addr().IsUnspecified()
	if s.wildcard {
		noteDestinations(udp)
	}
	return s
}

// FileSockets returns the sockets whose files [Sockets.Files] has returned, usually in an earlier
// process. It duplicates the files, so the caller must still close them.
func FileSockets(files []*os.File) (*Sockets, error) {
	if len(files) != 2 {
		return nil, fmt.Errorf("dnsserver: got %d files, want a UDP and a TCP socket", len(files))
	}
	udp, err := descriptor.UDPConn(files[0])
	if err != nil {
		return nil, fmt.Errorf("dnsserver: %w", err)
	}
	tcp, err := descriptor.TCPListener(files[1])
	if err != nil {
		_ = udp.Close()
		return nil, fmt.Errorf("dnsserver: %w", err)
	}
	s := newSockets(udp, tcp)
	if udp.LocalAddr().String() != tcp.Addr().String() {
		_ = s.Close()
		return nil, fmt.Errorf("dnsserver: sockets are bound to different addresses, %s and %s", udp.LocalAddr(), tcp.Addr())
	}
	return s, nil
}

// Files returns duplicates of the sockets' descriptors, for [FileSockets]. While the files are open,
// the kernel queues queries instead of refusing them, even after Close. It works only on Linux.
func (s *Sockets) Files() ([]*os.File, error) {
	return descriptor.Dup[syscall.Conn](s.udp, s.tcp)
}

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
