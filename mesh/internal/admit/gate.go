// Package admit decides which inbound connections may start a handshake. It limits the rate of new
// connections and the number of unfinished handshakes, and shares both fairly, so that peers can
// still connect during a flood.
package admit

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/transport"
)

const (
	// MaxHandshakes limits the inbound connections that are in the handshake at the same time.
	MaxHandshakes = 256
	// MaxSourceHandshakes is the same limit for a single source.
	MaxSourceHandshakes = MaxHandshakes / 4
	// maxKnown is how many addresses of former and current neighbours are remembered.
	maxKnown = 4096
	// maxWait is the longest wait for a turn. A dialler gives up after 10 s without a header, so a longer
	// queue would spend every turn on a connection that is already closed.
	maxWait = 8 * time.Second
	// errorPause is the wait after Accept fails, which usually means that file descriptors ran out.
	errorPause = time.Second
)

// A Gate applies the limits to a listener. It is safe for concurrent use.
//
// The Gate never lets connections pile up in the kernel's accept queue, where a peer would have to
// wait behind the flood. It accepts every connection immediately and then applies these rules:
//
//   - A source that exceeds its own rate is refused.
//   - Known addresses are exempt from the shared rate. An unknown source may wait for its turn with
//     one connection; further connections are refused unless it is their turn already. Nobody waits
//     for more than maxWait.
//   - If there is no free slot, the source that holds the most slots loses its oldest handshake. A
//     known address may also take the slot of any unknown address.
type Gate struct {
	refused atomic.Uint64

	mu      sync.Mutex
	tokens  bucket
	sources sources
	known   map[netip.Addr]struct{}
	slots   []*slot              // oldest first
	held    map[netip.Prefix]int // slots per source
}

// A slot is an unfinished handshake.
type slot struct {
	source netip.Prefix
	known  bool
	conn   io.Closer
}

// NewGate returns a Gate with no connections.
func NewGate() *Gate {
	return &Gate{
		tokens: newBucket(time.Now(), AcceptInterval), sources: sources{},
		known: map[netip.Addr]struct{}{}, held: map[netip.Prefix]int{},
	}
}

// Remember marks an address as known, because a peer there has completed a handshake.
func (g *Gate) Remember(a netip.Addr) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, ok := g.known[a]; !ok && len(g.known) == maxKnown {
		for random := range g.known {
			delete(g.known, random)
			break
		}
	}
	g.known[a] = struct{}{}
}

// Serve accepts connections until ctx is done and the listener is closed. For each admitted
// connection it calls handle in a goroutine of workers. handle must call done as soon as the
// handshake has ended. Until then, the Gate may close the connection to make room.
func (g *Gate) Serve(ctx context.Context, l net.Listener, log *slog.Logger, workers *loop.Group, handle func(c net.Conn, done func())) {
	for {
		c, err := l.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = c.Close()
			}
			return
		case err != nil:
			log.Warn("accept failed", "err", err)
			loop.Sleep(ctx, errorPause)
			continue
		}
		s, wait := g.admit(transport.AddrPortOf(c.RemoteAddr()).Addr(), c, time.Now())
		if s == nil {
			g.refused.Add(1)
			_ = c.Close()
			continue
		}
		workers.Go(func() {
			loop.Sleep(ctx, wait)
			handle(c, func() { g.release(s) })
		})
	}
}

// admit returns a slot for a connection and how long its handshake must wait, or nil to refuse it.
func (g *Gate) admit(from netip.Addr, c io.Closer, now time.Time) (s *slot, wait time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, known := g.known[from]
	s = &slot{source: sourceOf(from), known: known, conn: c}
	queue := g.tokens.next.Sub(now)
	if !known && (queue > maxWait || queue > 0 && g.held[s.source] > 0) || !g.sources.allow(s.source, now) {
		return nil, 0
	}
	if len(g.slots) >= MaxHandshakes || g.held[s.source] >= MaxSourceHandshakes {
		victim := g.victimLocked(s)
		if victim == nil {
			return nil, 0
		}
		g.releaseLocked(victim)
		g.refused.Add(1)
		_ = victim.conn.Close()
	}
	g.slots = append(g.slots, s)
	g.held[s.source]++
	if !known {
		wait = g.tokens.take(now)
	}
	return s, wait
}

// victimLocked returns the handshake that has to make room for s, or nil if s has no better right.
func (g *Gate) victimLocked(s *slot) *slot {
	var own, heaviest, unknown *slot // the oldest of each kind
	for _, other := range g.slots {
		if own == nil && other.source == s.source {
			own = other
		}
		if heaviest == nil || g.held[other.source] > g.held[heaviest.source] {
			heaviest = other
		}
		if unknown == nil && !other.known {
			unknown = other
		}
	}
	switch held := g.held[s.source]; {
	case held >= MaxSourceHandshakes:
		return own
	case g.held[heaviest.source] > held+1:
		return heaviest
	case s.known && unknown != nil:
		return unknown
	}
	return own // a peer may share its address with the flood, for example behind NAT
}

func (g *Gate) release(s *slot) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.releaseLocked(s)
}

func (g *Gate) releaseLocked(s *slot) {
	i := slices.Index(g.slots, s)
	if i < 0 {
		return // it was evicted
	}
	g.slots = slices.Delete(g.slots, i, i+1)
	if g.held[s.source]--; g.held[s.source] == 0 {
		delete(g.held, s.source)
	}
}

// Handshakes returns the number of unfinished handshakes.
func (g *Gate) Handshakes() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.slots)
}

// Refused returns how many connections were closed because of a limit.
func (g *Gate) Refused() uint64 { return g.refused.Load() }
