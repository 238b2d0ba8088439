package mesh

import (
	"context"
	"net"
	"net/netip"
	"syscall"

	"github.com/overweave/overweave/mesh/internal/transport"
)

// Network opens and accepts the connections of a router: TCP, or a simulation. It is safe for concurrent use. The addresses
// of its connections and listeners are of type *net.TCPAddr.
type Network interface {
	// Listen opens a listener. If the port is taken the error wraps [syscall.EADDRINUSE].
	Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error)
	// Dial connects from a local address, or from any if that is invalid or unspecified. It returns when ctx ends.
	Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error)
	// Resolve returns the addresses of a host name, of both families: at least one if err is nil.
	Resolve(ctx context.Context, host string) ([]netip.Addr, error)
}

// tcpNetwork is TCP.
type tcpNetwork struct{}

func (tcpNetwork) Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	var lc net.ListenConfig
	lc.SetMultipathTCP(false) // most kernels cannot limit the segment size of an MPTCP socket
	return lc.Listen(ctx, "tcp", addr.String())
}

func (tcpNetwork) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	d := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		_ = transport.ClampMSS(raw) // without it, the connection still works on most paths
		return nil
	}}
	if from.IsValid() && !from.IsUnspecified() && from.Is4() == to.Addr().Is4() {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	}
	return d.DialContext(ctx, "tcp", to.String())
}

func (tcpNetwork) Resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}
