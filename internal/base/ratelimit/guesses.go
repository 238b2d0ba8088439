package ratelimit

import (
	"container/list"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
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
//
// Exchanges beyond the limit wait, and the newest exchange gets the next turn. The peers of older exchanges
// may have given up, and an abandoned exchange is a failure. If those exchanges came first, they would use
// up every turn while the newer peers gave up too, and an overloaded server would never recover.
type Guesses struct {
	mu      sync.Mutex
	sources map[netip.Prefix]*source // the zero Prefix has the shared limit
}

// A source holds the limit of one source, and the exchanges that are waiting for it.
type source struct {
	limit   Limiter
	waiting list.List   // of chan struct{}, oldest first; each channel is closed when its turn comes
	refill  *time.Timer // runs while exchanges are waiting
	served  time.Time   // of the last call of serve
}

// Begin waits until addr may start a key exchange. The exchange counts as a failure from the start, so
// that parallel exchanges cannot exceed the limit; the caller calls succeeded to undo that. Connections
// without an IP address pass the zero Addr.
func (g *Guesses) Begin(ctx context.Context, addr netip.Addr) (succeeded func(), err error) {
	turn := make(chan struct{})

	g.mu.Lock()
	s := g.lookup(sourceOf(addr))
	place := s.waiting.PushBack(turn)
	g.serve(s)
	g.mu.Unlock()

	select {
	case <-turn:
	case <-ctx.Done():
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	if !chans.IsClosed(turn) {
		s.waiting.Remove(place)
		g.serve(s) // stops the timer if this was the last exchange
		return nil, fmt.Errorf("too many key exchanges have failed or are in progress: %w", context.Cause(ctx))
	}

	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		s.limit.Refund()
		g.serve(s)
	}, nil
}

// lookup returns the source that limits a prefix, and creates it if necessary. The caller holds mu.
func (g *Guesses) lookup(prefix netip.Prefix) *source {
	now := time.Now()
	maps.DeleteFunc(g.sources, func(_ netip.Prefix, s *source) bool {
		// The clock goes back only in tests, when a Guesses is used in a new testing/synctest bubble.
		// A limit from the previous clock could then block all exchanges for years.
		if now.Before(s.served) {
			return true
		}
		return s.limit.Full(now) && s.waiting.Len() == 0
	})

	if g.sources[prefix] == nil && len(g.sources) >= maxSources {
		prefix = netip.Prefix{}
	}

	if g.sources == nil {
		g.sources = map[netip.Prefix]*source{}
	}
	if g.sources[prefix] == nil {
		g.sources[prefix] = &source{limit: Limiter{Burst: guessBurst, Interval: guessInterval}}
	}
	return g.sources[prefix]
}

// serve gives the available tokens of a source to its newest exchanges. If exchanges remain, it runs again
// when the next token is due. The caller holds mu.
func (g *Guesses) serve(s *source) {
	now := time.Now()
	s.served = now
	for s.waiting.Len() > 0 && s.limit.Allow(now) {
		close(s.waiting.Remove(s.waiting.Back()).(chan struct{}))
	}

	if s.refill != nil {
		s.refill.Stop()
		s.refill = nil
	}
	if s.waiting.Len() > 0 {
		s.refill = time.AfterFunc(s.limit.Next(now).Sub(now), func() {
			g.mu.Lock()
			defer g.mu.Unlock()
			g.serve(s)
		})
	}
}

func sourceOf(addr netip.Addr) netip.Prefix {
	prefix, _ := addr.WithZone("").Prefix(min(addr.BitLen(), 64)) // the length is always valid
	return prefix
}
