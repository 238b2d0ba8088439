package ratelimit

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"
)

const (
	// A source may fail guessBurst key exchanges at once, and then one in each guessInterval.
	guessBurst    = 100
	guessInterval = 100 * time.Millisecond

	// maxSources is the number of sources that have a limit of their own. Further sources share one
	// limit, which bounds both the memory and the total rate.
	maxSources = 64
)

// Guesses limits the rate of unsuccessful key exchanges, because each of them lets an attacker test a
// password. A source is an IPv4 address or an IPv6 /64. The zero value is ready for concurrent use.
type Guesses struct {
	mu      sync.Mutex
	sources map[netip.Prefix]*Limiter // the zero Prefix has the shared limit
}

// Begin waits until addr may start a key exchange. The exchange counts as a failure from the start, so
// that parallel exchanges cannot exceed the limit; the caller calls succeeded to undo that. Connections
// without an IP address pass the zero Addr.
func (g *Guesses) Begin(ctx context.Context, addr netip.Addr) (succeeded func(), err error) {
	for {
		if limit := g.take(sourceOf(addr), time.Now()); limit != nil {
			return func() {
				g.mu.Lock()
				defer g.mu.Unlock()
				limit.Refund()
			}, nil
		}
		select {
		case <-time.After(guessInterval):
		case <-ctx.Done():
			return nil, fmt.Errorf("too many key exchanges have failed or are in progress: %w", context.Cause(ctx))
		}
	}
}

// take takes a token for a source. It returns the limiter that gave the token, or nil.
func (g *Guesses) take(source netip.Prefix, now time.Time) *Limiter {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.sources, func(_ netip.Prefix, l *Limiter) bool { return l.Full(now) })
	if g.sources[source] == nil && len(g.sources) >= maxSources {
		source = netip.Prefix{}
	}
	limit := g.sources[source]
	if limit == nil {
		if g.sources == nil {
			g.sources = map[netip.Prefix]*Limiter{}
		}
		limit = &Limiter{Burst: guessBurst, Interval: guessInterval}
		g.sources[source] = limit
	}
	if !limit.Allow(now) {
		return nil
	}
	return limit
}

func sourceOf(addr netip.Addr) netip.Prefix {
	source, _ := addr.WithZone("").Prefix(min(addr.BitLen(), 64)) // the length is always valid
	return source
}
