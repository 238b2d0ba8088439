package mesh

import (
	"context"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/base/simdelay"
	"github.com/overweave/overweave/internal/base/sockerr"
	"github.com/overweave/overweave/internal/base/srvname"
	"github.com/overweave/overweave/mesh/internal/transport"
)

// A Network opens and accepts a router's connections. The default is TCP, and package meshtest
// provides a simulation. Implementations must be safe for concurrent use, and their connections and
// listeners must have addresses of type [*net.TCPAddr].
//
// To support targets that are SRV names, a Network also needs the method of [net.Resolver.LookupSRV].
// The router calls it with an empty service and protocol, and passes each record's target to Resolve.
type Network interface {
	// Listen opens a listener. If the port is in use, the error wraps [syscall.EADDRINUSE].
	Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error)
	// Dial opens a connection, and gives up when ctx is done. If from is invalid or unspecified, the
	// source address is chosen automatically.
	Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error)
	// Resolve returns the IPv4 and IPv6 addresses of a host name. It returns at least one address or an
	// error.
	Resolve(ctx context.Context, host string) ([]netip.Addr, error)
}

// InMemoryNetwork is an optional interface for a [Network] that no other process can reach, such as a
// network of package meshtest. A router on such a network needs neither a password nor [Config.Plaintext].
type InMemoryNetwork interface {
	Network

	// InMemory does nothing. It only marks the type.
	InMemory()
}

// simulatedDelay returns zero unless the network is a [simdelay.Network].
func (c *core) simulatedDelay(channel string) time.Duration {
	if slow, ok := c.cfg.Network.(simdelay.Network); ok {
		return slow.ChannelDelay(channel)
	}
	return 0
}

// tcpNetwork is the default Network.
type tcpNetwork struct{}

var _ srvname.Resolver = tcpNetwork{}

func (tcpNetwork) Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	lc := net.ListenConfig{KeepAlive: -1} // heartbeats make TCP keep-alives redundant
	lc.SetMultipathTCP(false)             // most kernels cannot limit the segment size of an MPTCP socket
	l, err := lc.Listen(ctx, "tcp", addr.String())
	return l, sockerr.Portable(err)
}

func (tcpNetwork) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	d := net.Dialer{KeepAlive: -1, Control: func(_, _ string, raw syscall.RawConn) error {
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

func (tcpNetwork) LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error) {
	return net.DefaultResolver.LookupSRV(ctx, service, proto, name)
}
