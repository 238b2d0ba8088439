//go:build !linux

package udp

import (
	"errors"
	"net/netip"
	"os"
)

// Socket is the UDP socket of an overlay.
type Socket struct{ *Portable }

// Listen opens a Socket.
func Listen(addr netip.AddrPort) (*Socket, error) {
	p, err := ListenPortable(addr)
	if err != nil {
		return nil, err
	}
	return &Socket{p}, nil
}

// OpenSpare opens another socket on the same address and a free port.
func (s *Socket) OpenSpare() (*Socket, error) {
	return Listen(netip.AddrPortFrom(s.LocalAddr().Addr(), 0))
}

// WriteTTL sends nothing, because not every system can set the TTL of a single datagram.
func (*Socket) WriteTTL(Message, int) error { return errors.ErrUnsupported }

// ReadsClass returns false: congestion marks are not read.
func (*Socket) ReadsClass() bool { return false }

// Segments returns false: one call sends one datagram.
func (*Socket) Segments() bool { return false }

// SendSingly does nothing, since all datagrams are sent singly.
func (*Socket) SendSingly(netip.Addr) {}

// Offloads returns nil.
func (*Socket) Offloads() map[string]string { return nil }

// Files returns [errors.ErrUnsupported].
func (*Socket) Files() ([]*os.File, error) { return nil, errors.ErrUnsupported }

// FileSocket returns [errors.ErrUnsupported].
func FileSocket([]*os.File) (*Socket, error) { return nil, errors.ErrUnsupported }
