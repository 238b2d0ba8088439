package neighbour

import (
	"sync"
	"time"

	"github.com/overweave/overweave/internal/engine/ratelimit"
)

const (
	// attemptLength is how many requests Linux sends before it gives up on an address. While packets keep
	// coming, it begins the next attempt at once.
	attemptLength = 3

	// reminderInterval is how often a request that goes on without a reply is passed to leaves. It is also the
	// longest time for which such a request misses an address that appears on a leaf without an announcement.
	reminderInterval = 30 * time.Second

	// A scan of a subnet is limited to about 10 kbit/s on the uplink of a leaf, after a burst that covers a /24.
	scanInterval = 100 * time.Millisecond
	scanBurst    = 256
)

// A Throttle limits how many requests for addresses without a known owner are passed to leaves. Such an
// address may be on a leaf, so the first attempt to resolve it passes. Most requests, however, come from
// clients of an address that is gone, or from a scan. The zero value is ready, and safe for concurrent use.
type Throttle struct {
	mu    sync.Mutex
	scans ratelimit.Limiter

	// The requests of the current and the previous retryWindow.
	current, previous map[request]series
	rotated           time.Time
}

// A series describes the repetitions of one request.
type series struct {
	passed int // how many of them were passed
	last   time.Time
}

// Allow reports whether a request is passed to the leaves.
func (t *Throttle) Allow(now time.Time, m Message) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if age := now.Sub(t.rotated); age >= retryWindow {
		t.previous = t.current
		if age >= 2*retryWindow {
			t.previous = nil
		}
		t.current = map[request]series{}
		t.rotated = now
		t.scans.Interval, t.scans.Burst = scanInterval, scanBurst
	}

	key := request{m.Source, m.Target}
	s, isCurrent := t.current[key]
	if !isCurrent {
		s = t.previous[key]
	}

	due := s.passed < attemptLength || now.Sub(s.last) >= reminderInterval
	allowed := due && t.scans.Allow(now)
	if allowed {
		s = series{passed: s.passed + 1, last: now}
	}

	if isCurrent || len(t.current) < maxRequests {
		t.current[key] = s
	}
	return allowed
}
