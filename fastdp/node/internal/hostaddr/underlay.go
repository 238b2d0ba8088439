package hostaddr

import (
	"bytes"
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/hostresolver"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
)

const (
	// lookupTimeout bounds the DNS lookups of one update, which a client of "expose" waits for.
	lookupTimeout = 2 * time.Second
	// lookupInterval is how long the addresses of a target's host name are cached.
	lookupInterval = time.Minute
	// maxRemembered bounds the memory for addresses, which other peers can suggest.
	maxRemembered = 4096
)

// Underlay decides which addresses inside the overlay subnets belong to the underlay.
//
// A target that the operator has named always does. A discovered peer or a DNS server may just as
// well run in a container, so it belongs to the underlay only if no container answers an
// ARP request or a neighbour solicitation for its address. An Underlay is not safe for concurrent use.
type Underlay struct {
	Bridge     string
	Targets    func() []string // the peers that the operator has named
	Router     *mesh.Router    // for connected and discovered peers
	ResolvConf string          // a file with name servers besides the system's files, or ""

	place    map[netip.Addr]place
	names    map[string][]netip.Addr
	resolved time.Time
	ipv6     bool // names includes IPv6 addresses
}

// place says whether an address was found on the underlay or on the overlay.
type place uint8

const (
	silent   place = iota // no ARP reply so far; it is asked again
	underlay              // a peer was connected there via the underlay, and may connect again
	overlay               // answered on the overlay; it stays there while its container restarts
)

// Find returns the underlay addresses inside the subnets of the host's overlay addresses. Call it
// before the host gets a new address, and then periodically. It may block for a few seconds.
func (t *Underlay) Find(ctx context.Context, own []netip.Prefix) []netip.Addr {
	if len(own) == 0 {
		return nil
	}
	if t.place == nil {
		t.place = map[netip.Addr]place{}
	}
	t.classify(ctx, own)
	list := t.targets(ctx, slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr().Is6() }))
	for addr, p := range t.place {
		if p != overlay {
			list = append(list, addr)
		}
	}
	list = slices.DeleteFunc(list, func(addr netip.Addr) bool { return !captured(own, addr) })
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

// captured reports whether a host with the given addresses routes addr to its bridge.
func captured(own []netip.Prefix, addr netip.Addr) bool {
	return slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Contains(addr) }) &&
		!slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == addr })
}

func (t *Underlay) classify(ctx context.Context, own []netip.Prefix) {
	var peers []netip.Addr
	status := t.Router.LocalStatus()
	current, _ := device.Addresses(t.Bridge) // a missing bridge captures nothing
	current6, _ := device.Addresses6(t.Bridge)
	current = append(current, current6...)
	for _, c := range status.Connections {
		addr := c.Address.Addr().Unmap()
		if p, known := t.place[addr]; captured(own, addr) && (known && p == silent || !captured(current, addr)) {
			t.remember(addr, underlay) // the connection cannot have come via the bridge
		}
		peers = append(peers, addr)
	}
	for _, target := range status.Targets {
		if addr, err := netip.ParseAddrPort(target.Address); err == nil {
			peers = append(peers, addr.Addr().Unmap())
		}
	}
	candidates := slices.DeleteFunc(slices.Concat(peers, hostresolver.Servers(t.ResolvConf)), func(addr netip.Addr) bool { return !captured(own, addr) || t.place[addr] != silent })
	maps.DeleteFunc(t.place, func(addr netip.Addr, p place) bool { return p == silent && !slices.Contains(candidates, addr) })
	if len(candidates) == 0 {
		return
	}
	slices.SortFunc(candidates, netip.Addr.Compare)
	candidates = slices.Compact(candidates)
	answered, err := device.Answers(ctx, t.Bridge, candidates[:min(len(candidates), maxRemembered)])
	if err != nil {
		return // the bridge is being repaired
	}
	for _, addr := range candidates {
		// Linux answers ARP requests for any of its addresses on any interface, so a peer's bridge
		// answers for the peer's underlay address.
		mac, ok := answered[addr]
		if ok && !(slices.Contains(peers, addr) && isBridgeOf(t.Router.Members(), mac)) {
			t.remember(addr, overlay)
		} else {
			t.remember(addr, silent)
		}
	}
}

// isBridgeOf reports whether mac belongs to a peer's bridge, which has the peer name as its address.
func isBridgeOf(peers []gossip.Member, mac net.HardwareAddr) bool {
	return slices.ContainsFunc(peers, func(p gossip.Member) bool {
		name := p.Name.Bytes()
		return bytes.Equal(name[:], mac)
	})
}

func (t *Underlay) remember(addr netip.Addr, p place) {
	if _, known := t.place[addr]; known || len(t.place) < maxRemembered {
		t.place[addr] = p
	}
}

// targets returns the addresses of the operator's targets.
func (t *Underlay) targets(ctx context.Context, ipv6 bool) (list []netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	expired, names := time.Since(t.resolved) >= lookupInterval || ipv6 != t.ipv6, map[string][]netip.Addr{}
	for _, target := range t.Targets() {
		addrs, known := t.names[target]
		if !known || expired {
			if found := hostresolver.LookupTarget(ctx, target, ipv6); len(found) > 0 { // otherwise DNS may be down, so keep the last answer
				addrs = found
			}
		}
		names[target], list = addrs, append(list, addrs...)
	}
	if t.names, t.ipv6 = names, ipv6; expired {
		t.resolved = time.Now()
	}
	return list
}
