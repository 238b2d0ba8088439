package v2

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
)

const (
	// There are two rate limits on probes to addresses that have not answered. Each allows 100
	// short datagrams per second, regardless of the number of sessions, so a host cannot be abused
	// to flood a third party.
	probeInterval = 10 * time.Millisecond
	probeBurst    = 100

	maxSpareSockets = 2 * birthdaySockets
	maxObserved     = 3
	maxMapped       = 2
)

// host holds the state that all sessions of an overlay share. It is safe for concurrent use.
type host struct {
	spareSockets atomic.Int32

	mu               sync.Mutex
	mapped           []netip.AddrPort
	probes, birthday ratelimit.Limiter
}

func (h *host) init() {
	h.probes = ratelimit.Limiter{Interval: probeInterval, Burst: probeBurst}
	h.birthday = ratelimit.Limiter{Interval: probeInterval, Burst: birthdaySockets + probeBurst}
}

// allow takes a token from one of the host's limiters.
func (h *host) allow(l *ratelimit.Limiter) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return l.Allow(time.Now())
}

// SetMapped replaces the addresses that a router forwards to the socket.
func (o *Overlay) SetMapped(addrs []netip.AddrPort) {
	o.host.mu.Lock()
	defer o.host.mu.Unlock()
	o.host.mapped = slices.Clone(addrs[:min(len(addrs), maxMapped)])
}

// An observation is a neighbour's report of this host's address.
type observation struct {
	by    netip.Addr     // the neighbour
	local netip.AddrPort // our socket's address on the path to the neighbour
	seen  netip.AddrPort // our address as the neighbour sees it; zero until reported
}

// observations returns the reports of all neighbours, in no particular order.
func (o *Overlay) observations() (list []observation) {
	for _, l := range o.links.All() {
		if seen := l.observation.Load(); seen != nil {
			list = append(list, *seen)
		}
	}
	return list
}

// NAT returns the fields of a sleeve.NATStatus. external is zero if nothing has been observed.
func (o *Overlay) NAT() (kind string, external netip.AddrPort) {
	list := slices.DeleteFunc(o.observations(), func(o observation) bool { return !o.seen.IsValid() })
	if len(list) == 0 {
		return "", external
	}
	sortObservations(list)
	translated := slices.DeleteFunc(slices.Clone(list), func(o observation) bool { return o.seen == o.local || !o.local.IsValid() })
	if len(translated) == 0 {
		return "none", list[0].seen
	}
	names := [...]string{natCone: "cone", natUnknown: "unknown", natSymmetric: "symmetric"}
	return names[max(classify(translated), natCone)], translated[0].seen // classify ignores IPv6
}

// addrs returns the addresses to announce. Without a key they are limited to the networks that the
// mesh's connections already use, for the reason given at [Link.usesUplinks].
func (o *Overlay) addrs(keyed bool) addrSet {
	observations := o.observations()
	o.host.mu.Lock()
	others := slices.Clone(o.host.mapped)
	o.host.mu.Unlock()
	socket := o.local.Conn.LocalAddr()
	if keyed && socket.Addr().IsUnspecified() && o.local.Uplinks != nil {
		for _, addr := range bothFamilies(o.local.Uplinks()) {
			if addr.Is4() || socket.Addr().Is6() {
				others = append(others, netip.AddrPortFrom(addr, socket.Port()))
			}
		}
	}
	return gatherAddrs(observations, others)
}

// bothFamilies interleaves IPv4 and IPv6 addresses, so that neither crowds the other out of a list.
func bothFamilies(addrs []netip.Addr) (mixed []netip.Addr) {
	v4 := slices.DeleteFunc(slices.Clone(addrs), netip.Addr.Is6)
	v6 := slices.DeleteFunc(slices.Clone(addrs), netip.Addr.Is4)
	for i := range max(len(v4), len(v6)) {
		mixed = append(mixed, v4[min(i, len(v4)):min(i+1, len(v4))]...)
		mixed = append(mixed, v6[min(i, len(v6)):min(i+1, len(v6))]...)
	}
	return mixed
}

// gatherAddrs combines observed addresses, the local addresses of connections, and other addresses.
func gatherAddrs(observations []observation, others []netip.AddrPort) (set addrSet) {
	sortObservations(observations)
	add := func(addr netip.AddrPort, limit int) {
		if mayProbe(addr) && len(set.addrs) < limit && !slices.Contains(set.addrs, addr) {
			set.addrs = append(set.addrs, addr)
		}
	}
	for _, o := range observations {
		add(o.seen, maxObserved)
	}
	for _, o := range observations {
		add(o.local, maxObserved+2)
	}
	for _, addr := range others {
		add(addr, maxAddrs)
	}
	set.nat = classify(observations)
	return set
}

func sortObservations(list []observation) {
	slices.SortFunc(list, func(a, b observation) int {
		return cmp.Or(cmp.Compare(a.rank(), b.rank()), a.seen.Compare(b.seen), a.local.Compare(b.local))
	})
}

// rank is a sort key. The observations most likely to show the host's public IPv4 address have the
// lowest rank.
func (o observation) rank() int {
	switch addr := o.seen.Addr(); {
	case !addr.Is4() || !mayProbe(o.seen):
		return 3
	case !addr.IsPrivate():
		return 0
	case o.seen != o.local:
		return 1
	}
	return 2
}

// classify infers the kind of NAT from sorted observations.
func classify(observations []observation) natKind {
	if len(observations) == 0 || !observations[0].seen.Addr().Is4() {
		return natNone
	}
	first, kind := observations[0], natUnknown
	for _, o := range observations {
		switch {
		case o.seen.Addr() != first.seen.Addr():
		case o.seen.Port() != first.seen.Port():
			return natSymmetric
		case o.by != first.by || o.seen.Port() == o.local.Port():
			kind = natCone
		}
	}
	if first.seen == first.local {
		return natNone
	}
	return kind
}

// relaySize returns the length of the longest datagram to send through a relay. It follows the links to
// the neighbours, so that an underlay with jumbo frames keeps its MTU.
func (o *Overlay) relaySize() int {
	size := minRelaySize
	for _, l := range o.links.All() {
		if r := l.route.Load(); r != nil && l.session == nil {
			size = max(size, r.size)
		}
	}
	return min(size, maxPieces*(pieceSize-labelLen))
}
