package udp

import (
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/descriptor"
)

// Files returns duplicates of the kernel sockets.
func (s *Socket) Files() ([]*os.File, error) {
	conns := make([]*net.UDPConn, len(s.endpoints))
	for i, e := range s.endpoints {
		conns[i] = e.conn
	}
	return descriptor.Dup(conns...)
}

// FileSocket returns a Socket with duplicates of the result of [Socket.Files].
func FileSocket(files []*os.File) (*Socket, error) {
	s := newSocket()
	if err := s.resume(files); err != nil {
		_ = s.Close()
		return nil, fmt.Errorf("sleeve: resume socket: %w", err)
	}
	return s, nil
}

func (s *Socket) resume(files []*os.File) error {
	if len(files) < 2 || len(files) > maxEndpoints {
		return fmt.Errorf("got %d files, want 2 to %d", len(files), maxEndpoints)
	}
	for i, f := range files {
		conn, err := descriptor.UDPConn(f)
		if err != nil {
			return err
		}
		discover := unix.IP_PMTUDISC_DO
		if i == 0 {
			s.local, discover = boundAddr(conn), unix.IP_PMTUDISC_DONT
		}
		e, err := newEndpoint(conn, discover)
		if err != nil {
			return err
		}
		s.endpoints = append(s.endpoints, e)
		if addr := boundAddr(conn); addr != s.local {
			return fmt.Errorf("sockets are bound to different addresses, %s and %s", s.local, addr)
		}
	}
	return s.pathMTU.init(s.local.Addr().Is6())
}
