package station

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/dnsalias"
)

// ErrNameTaken is returned by [Join] if another host has registered Config.Hostname. It is also
// the cause of failure of a running station that has lost that name to another station.
var ErrNameTaken = errors.New("host name is taken")

const (
	// nameDelay is how long a station waits for another host to release its name. That host may be the
	// previous run of this program, in a container that was replaced a moment ago.
	nameDelay = 2 * time.Second

	// nameProbeTime is how long a station watches for conflicts after it has registered a name, as in
	// mDNS probing (RFC 6762, section 8.1). Two stations that register a name at the same moment
	// notice each other if gossip takes less than this between them.
	nameProbeTime = 500 * time.Millisecond
	// nameProbeInterval is the time between two checks, each of which repeats the announcement. A
	// single broadcast can miss a station that has only just joined the topology.
	nameProbeInterval = 100 * time.Millisecond
)

// waitNames waits until the names of the other hosts have arrived. Until then, the station could
// neither resolve them nor notice that its own name is taken.
func (n *Node) waitNames(ctx context.Context) error {
	for !n.names.Ready() {
		if err := backoff.Sleep(ctx, nameProbeInterval); err != nil {
			return fmt.Errorf("wait for the names of other hosts: %w", err)
		}
	}
	return nil
}

// register registers Config.Hostname. If that is empty, it tries the machine's host name, and falls
// back to adding a suffix from the peer name.
func (n *Node) register(ctx context.Context) error {
	if n.cfg.Hostname != "" {
		return n.claimName(ctx, n.cfg.Hostname, nameDelay)
	}
	if err := n.claimName(ctx, machineLabel(), 0); !errors.Is(err, ErrNameTaken) {
		return err
	}
	return n.claimName(ctx, n.fallbackLabel(), nameDelay)
}

// fallbackLabel returns the default name of a station whose machine's host name is taken.
func (n *Node) fallbackLabel() string {
	return fmt.Sprintf("%s-%06x", machineLabel(), uint64(n.peer)&0xffffff)
}

// claimName makes label the host name of this station. If another host has the name, it waits up to
// patience for it to be released.
func (n *Node) claimName(ctx context.Context, label string, patience time.Duration) error {
	name, deadline := n.full(label), time.Now().Add(patience)
	for {
		other, taken := n.conflict(name)
		if !taken {
			if won, err := n.probe(ctx, name); won || err != nil {
				return err
			}
		} else if !time.Now().Before(deadline) {
			return fmt.Errorf("%w: %s belongs to %s", ErrNameTaken, name, other.Addr)
		}
		if err := backoff.Sleep(ctx, nameProbeInterval); err != nil {
			if taken {
				return fmt.Errorf("%w: %s belongs to %s: %w", ErrNameTaken, name, other.Addr, err)
			}
			return err
		}
	}
}

// probe registers name and reports whether it stayed free of conflicts. Otherwise it withdraws the
// name. In a conflict the station with the lower address wins, so it waits for the other station to
// withdraw. If that does not happen, the other host has finished joining and keeps the name.
func (n *Node) probe(ctx context.Context, name string) (won bool, err error) {
	for start := time.Now(); err == nil; err = backoff.Sleep(ctx, nameProbeInterval) {
		if err := n.names.Register(name, owner, n.addr.Addr()); err != nil {
			return false, err
		}
		other, taken := n.conflict(name)
		if !taken && (time.Since(start) >= nameProbeTime || n.alone()) {
			return true, n.adoptName(name)
		}
		if taken && (other.Addr.Less(n.addr.Addr()) || time.Since(start) >= nameDelay) {
			break
		}
	}
	n.names.Unregister(dns.Match{Name: name})
	return false, err
}

// alone reports whether this station is the only member of the network.
func (n *Node) alone() bool { return n.router != nil && len(n.router.Members()) == 1 }

// conflict returns the entry with the lowest address among other hosts that have registered name.
// Wildcards do not count, and neither does an entry that a previous run left for our own address.
func (n *Node) conflict(name string) (other dns.Entry, found bool) {
	for _, e := range n.names.Entries() {
		if e.Live() && e.Addr != n.addr.Addr() && e.Addr != n.addr6.Addr() && strings.EqualFold(e.Hostname, name+".") && (!found || e.Addr.Less(other.Addr)) {
			other, found = e, true
		}
	}
	return other, found
}

func (n *Node) full(label string) string {
	name := label + "." + n.cfg.Domain
	if joined := n.joined.Load(); joined != nil {
		return strings.TrimSuffix(joined.Qualify(name, n.cfg.Domain), ".")
	}
	return name
}

// Resolve returns the addresses of a host in the overlay network. The domain is optional. For a
// service, it returns the backends that accept new connections, in random order. With
// [Config.PreferNear], the nearest backends or addresses come first.
//
// For any other name with a dot, Resolve asks the DNS servers of the gateways of [Node.Routes], and returns
// the addresses that are within those routes. It never uses the resolver of this machine.
func (n *Node) Resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	given := dnsalias.Canonical(strings.ToLower(strings.TrimSuffix(host, ".")), n.cfg.Domain)
	name := given
	if name != n.cfg.Domain && !strings.HasSuffix(name, "."+n.cfg.Domain) {
		name += "." + n.cfg.Domain
	}
	if addrs := n.lookup(name); len(addrs) > 0 {
		return addrs, nil
	}
	if gateways := n.routeGateways(given); len(gateways) > 0 {
		return n.resolveRouted(ctx, given, gateways)
	}
	return nil, &net.DNSError{Err: "no such host in the network", Name: host, IsNotFound: true}
}

// resolve resolves the host in "host:port", and returns an "IP:port" for each address whose family
// matches the network.
func (n *Node) resolve(ctx context.Context, network, address string) (list []string, err error) {
	host, port, err := net.SplitHostPort(strings.TrimSpace(address))
	if err != nil {
		return nil, err
	}
	if ip, err := netip.ParseAddr(host); ip.IsUnspecified() {
		host = "" // a listener's wildcard address means this station
	} else if err == nil {
		for _, a := range n.balance(ip) {
			list = append(list, net.JoinHostPort(a.String(), port))
		}
		return list, nil
	}
	addrs := []netip.Addr{n.Addr()}
	if n.addr6.IsValid() && n.addr6 != n.addr {
		addrs = append(addrs, n.Addr6())
	}
	if host != "" && host != "localhost" {
		if addrs, err = n.Resolve(ctx, host); err != nil {
			return nil, err
		}
	}
	for _, a := range addrs {
		if a.Is4() && !strings.HasSuffix(network, "6") || !a.Is4() && !strings.HasSuffix(network, "4") {
			list = append(list, net.JoinHostPort(a.String(), port))
		}
	}
	if len(list) == 0 {
		return nil, &net.AddrError{Err: "no suitable address found", Addr: host}
	}
	return list, nil
}
