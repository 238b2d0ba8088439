package dial

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/srvname"
	"github.com/overweave/overweave/mesh/internal/topology"
)

const (
	// ResolveTimeout limits the lookup of a host name.
	ResolveTimeout = 10 * time.Second
	// ConnectTimeout limits the attempt to connect to one address.
	ConnectTimeout = 10 * time.Second
)

var (
	errNoAddresses = errors.New("no addresses")
	errNoSRV       = errors.New("Config.Network has no LookupSRV method")
	errViaOverlay  = errors.New("the route leads through the overlay")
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

	ViaOverlay func(netip.Addr) bool // as in mesh.Config; may be nil
}

func (d *Dialer) viaOverlay(addr netip.Addr) bool { return d.ViaOverlay != nil && d.ViaOverlay(addr) }

// Dial connects to a target that is not a host name.
func (d *Dialer) Dial(ctx context.Context, t Target) (net.Conn, error) {
	if t.endpoint.alternate != nil {
		return d.dialEither(ctx, t)
	}

	conn, err := d.dial(ctx, t)
	if err == nil && t.Preferred.IsValid() {
		conn = d.preferFirst(ctx, conn, t.Preferred)
	}
	return conn, err
}

func (d *Dialer) dial(ctx context.Context, t Target) (net.Conn, error) {
	to, timeout := t.endpoint.addrPort(d.Port), ConnectTimeout
	if t.Publisher != 0 || t.fallback {
		if d.viaOverlay(to.Addr()) {
			return nil, errViaOverlay
		}
		timeout = publishedTimeout
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if t.restores != nil {
		return d.redial(ctx, t)
	}
	if t.eager {
		return d.dialEagerly(ctx, to)
	}
	return d.Network.Dial(ctx, d.From, to)
}

// Replacement returns a target for a single attempt that the Planner has not scheduled, to replace a
// stalled connection to the peer at addr.
func Replacement(addr netip.AddrPort) Target {
	return Target{endpoint: endpoint{addr: addr.Addr(), port: addr.Port()}}
}

// Resolve looks up a target that is a host name, and returns its addresses in the order in which to
// dial them. Their port is 0 unless the target or its SRV records have a port.
func (d *Dialer) Resolve(ctx context.Context, t Target) ([]netip.AddrPort, error) {
	ctx, cancel := context.WithTimeout(ctx, ResolveTimeout)
	defer cancel()
	found, err := d.lookup(ctx, t.endpoint)
	if err != nil {
		return nil, fmt.Errorf("resolve %s: %w", t.endpoint.host, err)
	}
	var addrs []netip.AddrPort
	seen := map[netip.AddrPort]bool{}
	for _, a := range found {
		if a.IsValid() && !seen[a] && len(addrs) < topology.MaxPeers {
			seen[a] = true
			addrs = append(addrs, a)
		}
	}
	if len(addrs) == 0 {
		return nil, fmt.Errorf("%w for %s", errNoAddresses, t.endpoint.host)
	}
	return interleave(addrs), nil
}

func (d *Dialer) lookup(ctx context.Context, e endpoint) (addrs []netip.AddrPort, err error) {
	if srvname.Is(e.text) {
		resolver, ok := d.Network.(srvname.Resolver)
		if !ok {
			return nil, errNoSRV
		}
		return srvname.Lookup(ctx, resolver, e.host)
	}

	found, err := d.Network.Resolve(ctx, e.host)
	for _, a := range found {
		// The resolver maps IPv4 addresses from /etc/hosts to IPv6.
		addrs = append(addrs, netip.AddrPortFrom(a.Unmap(), e.port))
	}
	return addrs, err
}

// interleave alternates between the address families, starting with the family of the first
// address (RFC 8305, section 4). Within a family it keeps the resolver's order (RFC 6724).
func interleave(addrs []netip.AddrPort) []netip.AddrPort {
	var first, second, out []netip.AddrPort
	for _, a := range addrs {
		if a.Addr().Is4() == addrs[0].Addr().Is4() {
			first = append(first, a)
		} else {
			second = append(second, a)
		}
	}
	for len(first) > 0 && len(second) > 0 {
		out = append(out, first[0], second[0])
		first, second = first[1:], second[1:]
	}
	return slices.Concat(out, first, second)
}

// CheckTarget returns an error unless text is a valid target.
func CheckTarget(text string) error {
	_, err := parseTarget(text)
	return err
}
