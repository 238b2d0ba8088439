package dial

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"
)

const (
	// ResolveTimeout limits the lookup of a host name.
	ResolveTimeout = 10 * time.Second
	// ConnectTimeout limits the attempt to connect to one address.
	ConnectTimeout = 10 * time.Second
	// maxAddresses is how many addresses of a host name are tried.
	maxAddresses = 16
)

// Network is the part of mesh.Network that a Dialer needs.
type Network interface {
	Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error)
	Resolve(ctx context.Context, host string) ([]netip.Addr, error)
}

// A Dialer opens connections to targets. It is safe for concurrent use.
type Dialer struct {
	Network Network
	From    netip.Addr // the source address, if it matters
	Port    uint16     // for targets without a port
	// Resolved receives the addresses of a host name and returns the addresses to try.
	Resolved func(key string, addrs []netip.Addr) []netip.Addr
}

// Dial resolves a target and connects to the first of its addresses that responds. Attempts overlap
// as in RFC 8305 (Happy Eyeballs).
func (d *Dialer) Dial(ctx context.Context, t Target) (net.Conn, error) {
	addrs := []netip.Addr{t.endpoint.addr}
	if !t.endpoint.addr.IsValid() {
		found, err := d.resolve(ctx, t.endpoint.host)
		if err != nil {
			return nil, fmt.Errorf("resolve %s: %w", t.endpoint.host, err)
		}
		addrs = d.Resolved(t.Key, found)
	}
	if len(addrs) == 0 {
		return nil, fmt.Errorf("no addresses for %s", t.endpoint.host)
	}
	return race(ctx, addrs, func(ctx context.Context, a netip.Addr) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, ConnectTimeout)
		defer cancel()
		return d.connect(ctx, netip.AddrPortFrom(a.Unmap(), cmp.Or(t.endpoint.port, d.Port)), t.eager)
	})
}

func (d *Dialer) connect(ctx context.Context, to netip.AddrPort, eager bool) (net.Conn, error) {
	if eager {
		return d.dialEagerly(ctx, to)
	}
	return d.Network.Dial(ctx, d.From, to)
}

// Replacement returns a target for a single attempt that the Planner has not scheduled, to replace a
// stalled connection to the peer at addr.
func Replacement(addr netip.AddrPort) Target {
	return Target{endpoint: endpoint{addr: addr.Addr(), port: addr.Port()}}
}

func (d *Dialer) resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, ResolveTimeout)
	defer cancel()
	addrs, err := d.Network.Resolve(ctx, host)
	for i, a := range addrs {
		addrs[i] = a.Unmap() // the resolver maps IPv4 addresses from /etc/hosts to IPv6
	}
	return interleave(addrs)[:min(len(addrs), maxAddresses)], err
}

// CheckTarget returns an error unless text is a valid "host" or "host:port".
func CheckTarget(text string) error {
	_, err := parseTarget(text)
	return err
}
