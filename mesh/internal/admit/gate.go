// Package admit decides which inbound connections may start a handshake. It limits the rate of new
// connections and the number of unfinished handshakes, both in total and for each source.
package admit

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/transport"
)

// errorPause is the wait after Accept fails, which usually means that file descriptors ran out.
const errorPause = time.Second

// A Gate applies the limits to a listener.
type Gate struct {
	sources    *sources
	handshakes atomic.Int32
	refused    atomic.Uint64
}

// NewGate returns a Gate with no connections.
func NewGate() *Gate { return &Gate{sources: newSources()} }

// Serve accepts connections until ctx is done and the listener is closed. It passes admitted
// connections to start, which must not block. The new owner must call done when the handshake ends.
func (g *Gate) Serve(ctx context.Context, l net.Listener, log *slog.Logger, start func(c net.Conn, done func())) {
	tokens := newBucket(time.Now(), AcceptInterval)
	for {
		c, err := l.Accept()
		now, wait := time.Now(), time.Duration(0)
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = c.Close()
			}
			return
		case err != nil:
			log.Warn("accept failed", "err", err)
			wait = errorPause
		default:
			if done := g.admit(transport.AddrPortOf(c.RemoteAddr()).Addr(), now); done != nil {
				start(c, done)
				wait = tokens.take(now)
			} else { // a refused connection uses no token
				g.refused.Add(1)
				_ = c.Close()
			}
		}
		if !loop.Sleep(ctx, wait) {
			return
		}
	}
}

// admit reserves a handshake slot and returns the function that frees it, or nil if there is no slot.
func (g *Gate) admit(from netip.Addr, now time.Time) (done func()) {
	if !g.sources.admit(from, now) {
		return nil
	}
	done = func() {
		g.handshakes.Add(-1)
		g.sources.release(from)
	}
	if g.handshakes.Add(1) > MaxHandshakes {
		done()
		return nil
	}
	return done
}

// Handshakes returns the number of unfinished handshakes.
func (g *Gate) Handshakes() int { return int(g.handshakes.Load()) }

// Refused returns how many connections were closed because of a limit.
func (g *Gate) Refused() uint64 { return g.refused.Load() }
