package dnsrelay

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"

	"github.com/overweave/overweave/internal/base/descriptor"
)

// listenTries is how often listen tries to find a port that is free for all its sockets.
const listenTries = 16

var loopback4 = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// sockets are the sockets of a relay, one of each protocol for each loopback address. They have the same
// port, which is not 53, because the container may use that port itself.
type sockets struct {
	udp     []*net.UDPConn // IPv4 first
	tcp     []*net.TCPListener
	resumed bool // the UDP sockets are from the previous run
}

// listen opens sockets in the namespace of the calling thread.
func listen(config *net.ListenConfig, withIPv6 bool) (s *sockets, err error) {
	for range listenTries {
		s = new(sockets)
		if err = s.listen(config, withIPv6); err == nil {
			return s, nil
		}
		s.close()
		if !errors.Is(err, syscall.EADDRINUSE) {
			break
		}
	}
	return nil, err
}

func (s *sockets) listen(config *net.ListenConfig, withIPv6 bool) error {
	if err := s.listenUDP(config, netip.AddrPortFrom(loopback4, 0)); err != nil {
		return err
	}
	if withIPv6 {
		err := s.listenUDP(config, netip.AddrPortFrom(netip.IPv6Loopback(), s.port()))
		if err != nil && !errors.Is(err, syscall.EAFNOSUPPORT) && !errors.Is(err, syscall.EADDRNOTAVAIL) { // IPv6 may be disabled
			return err
		}
	}
	return s.listenTCP(config)
}

// resume is like listen, but takes the UDP sockets of the previous run. The TCP listeners are not kept,
// because a store has room for few files, and a client repeats its SYN after a second.
func resume(config *net.ListenConfig, files []*os.File) (*sockets, error) {
	s := &sockets{resumed: true}
	for _, f := range files {
		conn, err := descriptor.UDPConn(f)
		if err != nil {
			s.close()
			return nil, err
		}
		s.udp = append(s.udp, conn)
	}
	if err := s.listenTCP(config); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *sockets) listenUDP(config *net.ListenConfig, addr netip.AddrPort) error {
	conn, err := config.ListenPacket(context.Background(), "udp", addr.String())
	if err == nil {
		s.udp = append(s.udp, conn.(*net.UDPConn))
	}
	return err
}

// listenTCP listens on the addresses of the UDP sockets.
func (s *sockets) listenTCP(config *net.ListenConfig) error {
	for _, conn := range s.udp {
		l, err := config.Listen(context.Background(), "tcp", conn.LocalAddr().String())
		if err != nil {
			return err
		}
		s.tcp = append(s.tcp, l.(*net.TCPListener))
	}
	return nil
}

func (s *sockets) port() uint16 { return s.udp[0].LocalAddr().(*net.UDPAddr).AddrPort().Port() }

// Files implements [handover.Keepable].
func (s *sockets) Files() ([]*os.File, error) { return descriptor.Dup(s.udp...) }

// renewLease sends an empty datagram from the relay's port to itself, which is much cheaper than an nftables
// transaction. The table renews the lease and drops the datagram. The error that the sender gets for
// that drop shows that the table is in place.
func (s *sockets) renewLease() (ok bool) {
	_, err := s.udp[0].WriteTo(nil, s.udp[0].LocalAddr())
	return errors.Is(err, syscall.EPERM)
}

func (s *sockets) close() {
	for _, conn := range s.udp {
		_ = conn.Close()
	}
	for _, l := range s.tcp {
		_ = l.Close()
	}
}
