package admit

import (
	"maps"
	"net/netip"
	"time"
)

const (
	// sourceInterval gives a single source at most half of the shared rate.
	sourceInterval = 2 * AcceptInterval
	// maxWatched is how many sources are tracked at a time.
	maxWatched = 1024
	// sourcePrefixIPv6 makes a whole IPv6 subnet one source, because a host chooses the other bits.
	sourcePrefixIPv6 = 64
)

func sourceOf(a netip.Addr) netip.Prefix {
	bits := a.BitLen()
	if a.Is6() {
		bits = sourcePrefixIPv6
	}
	p, _ := a.WithZone("").Prefix(bits)
	return p
}

// sources limits the connection rate of each source.
type sources map[netip.Prefix]*bucket

// allow reports whether a source may open another connection. Sources that do not fit into the table
// are allowed, because no single source is the problem then.
func (s sources) allow(source netip.Prefix, now time.Time) bool {
	b := s[source]
	if b == nil {
		if len(s) >= maxWatched {
			maps.DeleteFunc(s, func(_ netip.Prefix, b *bucket) bool { return b.full(now) })
		}
		if len(s) >= maxWatched {
			return true
		}
		b = new(newBucket(now, sourceInterval))
		s[source] = b
	}
	if b.next.After(now) {
		return false
	}
	b.take(now)
	return true
}
