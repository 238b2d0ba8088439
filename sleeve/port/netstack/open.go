package netstack

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/overweave/overweave/internal/base/chans"
)

// DialContext connects to an IP address and port, like [net.Dialer.DialContext]. The network must
// be "tcp", "tcp4", "tcp6", "udp", "udp4" or "udp6".
func (p *Port) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	to, err := parse(network, address)
	if err != nil || to.Addr().IsUnspecified() {
		return nil, opError("dial", network, nil, nil, invalid(address, err))
	}
	if err := ctx.Err(); err != nil {
		return nil, opError("dial", network, nil, toNetAddr(network, to), err)
	}
	if isUDP(network) {
		s, err := p.open(network, to.Addr())
		if err == nil {
			err = routeError(s.orClose(s.ep.Connect(*fullAddress(to))))
		}
		if err != nil {
			return nil, opError("dial", network, nil, net.UDPAddrFromAddrPort(to), callError("connect", err))
		}
		return newPacketConn(s), nil
	}
	c, err := p.dialTCP(ctx, network, to)
	if err != nil {
		return nil, opError("dial", network, nil, net.TCPAddrFromAddrPort(to), callError("connect", err))
	}
	return c, nil
}

func (p *Port) dialTCP(ctx context.Context, network string, to netip.AddrPort) (*conn, error) {
	s, err := p.open(network, to.Addr())
	if err != nil {
		return nil, err
	}
	entry, ready := waiter.NewChannelEntry(waiter.WritableEvents)
	s.queue.EventRegister(&entry)
	defer s.queue.EventUnregister(&entry)
	switch err := s.ep.Connect(*fullAddress(to)); err.(type) {
	case *tcpip.ErrConnectStarted:
	default:
		return nil, routeError(s.orClose(err))
	}
	select {
	case <-ready:
		if err := s.orClose(s.ep.LastError()); err != nil {
			return nil, err
		}
		return newConn(s, to), nil
	case <-ctx.Done():
		_ = s.Close()
		return nil, ctx.Err()
	case <-p.closed:
		_ = s.Close()
		return nil, net.ErrClosed
	}
}

// Listen listens for TCP connections, like [net.Listen]. If the address has no host, as in ":80",
// it listens on all of the stack's addresses, covering both IPv4 and IPv6 for network "tcp". Port 0
// selects a free port.
func (p *Port) Listen(network, address string) (net.Listener, error) {
	at, err := parse(network, address)
	if err != nil || isUDP(network) {
		return nil, opError("listen", network, nil, nil, invalid(address, err))
	}
	s, err := p.bind(network, at, func(s *socket) { s.ep.SocketOptions().SetReuseAddress(true) }) // allow binding while connections are in TIME-WAIT
	if err == nil {
		err = s.orClose(p.listen(s))
	}
	if err != nil {
		return nil, opError("listen", network, nil, net.TCPAddrFromAddrPort(at), callError("bind", err))
	}
	s.localAddr = net.TCPAddrFromAddrPort(s.local())
	return &listener{s}, nil
}

// listen makes a bound socket listen. With SO_REUSEADDR, gVisor would let a listener on a specific address
// take connections away from a wildcard listener on the same port, which Linux refuses.
func (p *Port) listen(s *socket) tcpip.Error {
	p.listenMu.Lock()
	defer p.listenMu.Unlock()
	p.listeners = slices.DeleteFunc(p.listeners, (*socket).isClosed)
	for _, other := range p.listeners {
		if s.covers(other) || other.covers(s) {
			return &tcpip.ErrPortInUse{}
		}
	}
	p.listeners = append(p.listeners, s)
	return s.ep.Listen(backlog)
}

// covers reports whether s is bound to a wildcard address that includes the address and port of other.
func (s *socket) covers(other *socket) bool {
	a, b := s.local(), other.local()
	return a.Port() == b.Port() && a.Addr().IsUnspecified() && (s.network == "tcp" || a.Addr().Is4() == b.Addr().Is4())
}

// ListenPacket opens a UDP socket, like [net.ListenPacket]. The network must be "udp", "udp4" or
// "udp6", and the address has the same form as for [Port.Listen].
func (p *Port) ListenPacket(network, address string) (net.PacketConn, error) {
	at, err := parse(network, address)
	if err != nil || !isUDP(network) {
		return nil, opError("listen", network, nil, nil, invalid(address, err))
	}
	s, err := p.bind(network, at, func(*socket) {})
	if err != nil {
		return nil, opError("listen", network, nil, net.UDPAddrFromAddrPort(at), callError("bind", err))
	}
	return newPacketConn(s), nil
}

const backlog = 1024

// bind opens a socket and binds it to a local address. It calls prepare before binding, so that the
// caller can set options.
func (p *Port) bind(network string, at netip.AddrPort, prepare func(*socket)) (*socket, error) {
	s, err := p.open(network, at.Addr())
	if err != nil {
		return nil, err
	}
	s.ep.SocketOptions().SetV6Only(strings.HasSuffix(network, "6"))
	prepare(s)
	return s, s.orClose(s.ep.Bind(*fullAddress(at)))
}

// open makes a socket for the family of an address.
func (p *Port) open(network string, addr netip.Addr) (*socket, error) {
	if chans.IsClosed(p.closed) {
		return nil, net.ErrClosed
	}
	transport := tcp.ProtocolNumber
	if isUDP(network) {
		transport = udp.ProtocolNumber
	}
	queue := new(waiter.Queue)
	ep, err := p.stack.NewEndpoint(transport, protocolOf(addr), queue)
	if err != nil {
		return nil, toError(err)
	}
	return newSocket(network, ep, queue, p.closed), nil
}

// orClose closes the socket if err is not nil, and returns err as an ordinary error.
func (s *socket) orClose(err tcpip.Error) error {
	if err != nil {
		_ = s.Close()
	}
	return toError(err)
}

func toNetAddr(network string, a netip.AddrPort) net.Addr {
	if isUDP(network) {
		return net.UDPAddrFromAddrPort(a)
	}
	return net.TCPAddrFromAddrPort(a)
}

func isUDP(network string) bool { return strings.HasPrefix(network, "udp") }

// unspecified returns the wildcard address for a network such as "tcp4". The IPv6 wildcard also
// covers IPv4, unless the network is IPv6-only.
func unspecified(network string) netip.Addr {
	if strings.HasSuffix(network, "4") {
		return netip.IPv4Unspecified()
	}
	return netip.IPv6Unspecified()
}

// parse parses a "host:port" address for a network such as "tcp4". An empty host means the wildcard
// address. The port may be a service name. An empty address is short for ":0".
func parse(network, address string) (a netip.AddrPort, err error) {
	family := strings.TrimPrefix(strings.TrimPrefix(network, "tcp"), "udp")
	if len(network) != len("tcp")+len(family) || family != "" && family != "4" && family != "6" {
		return a, net.UnknownNetworkError(network)
	}
	host, service, err := net.SplitHostPort(cmp.Or(strings.TrimSpace(address), ":0"))
	if err != nil {
		return a, err
	}
	port, err := net.LookupPort(network, service)
	if err != nil {
		return a, err
	}
	ip := unspecified(network)
	if host != "" {
		if ip, err = netip.ParseAddr(host); err != nil {
			return a, err
		}
	}
	ip = ip.Unmap()
	if family != "" && (family == "4") != ip.Is4() {
		return a, fmt.Errorf("not an address of IPv%s", family)
	}
	if ip.IsUnspecified() {
		ip = unspecified(network)
	}
	return netip.AddrPortFrom(ip, uint16(port)), nil
}

// invalid returns the error for an address that cannot be used.
func invalid(address string, err error) error {
	switch err.(type) {
	case nil:
		err = fmt.Errorf("not possible with this network")
	case *net.AddrError, *net.DNSError, net.UnknownNetworkError:
		return err
	}
	return &net.AddrError{Err: err.Error(), Addr: address}
}
