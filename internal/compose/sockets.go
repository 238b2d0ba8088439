package compose

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/sleeve"
)

// Sockets are the TCP listener of the mesh and the UDP socket of sleeve, which have the same port number.
type Sockets struct {
	TCP  net.Listener
	UDP  sleeve.Conn
	host *simulated.Host // nil on the real machine
}

// Listen opens the sockets at an address such as ":6783". If host is not nil, it opens them on that
// simulated host, and uses only the port of the address.
func Listen(host *simulated.Host, address string) (_ *Sockets, err error) {
	s, listenUDP := &Sockets{host: host}, func(at netip.AddrPort) (sleeve.Conn, error) { return sleeve.Listen(at) }
	if host == nil {
		var lc net.ListenConfig
		lc.SetMultipathTCP(false) // lets the mesh limit the segment size; see mesh.Config.Listener
		s.TCP, err = lc.Listen(context.Background(), "tcp", address)
	} else {
		s.TCP, err = listenSimulated(host, address)
		listenUDP = host.ListenUDP
	}
	if err != nil {
		return nil, fmt.Errorf("listen for peers: %w", err)
	}
	if s.UDP, err = listenUDP(s.Addr()); err != nil {
		return nil, errors.Join(fmt.Errorf("listen for overlay traffic: %w", err), s.TCP.Close())
	}
	return s, nil
}

func listenSimulated(host *simulated.Host, address string) (net.Listener, error) {
	_, service, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("invalid port %q", service)
	}
	return host.TCP.Listen(context.Background(), netip.AddrPortFrom(host.Addr, uint16(port)))
}

// Addr returns the address on which the sockets listen.
func (s *Sockets) Addr() netip.AddrPort { return s.TCP.Addr().(*net.TCPAddr).AddrPort() }

// Close closes the sockets, unless their engines have already closed them.
func (s *Sockets) Close() error {
	return errors.Join(IgnoreClosed(s.TCP.Close()), IgnoreClosed(s.UDP.Close()))
}

// IgnoreClosed returns err, or nil if err says that a socket was already closed.
func IgnoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
