package neighbour

import (
	"maps"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// attemptLength is how many requests Linux sends before it gives up on an address. While packets keep
	// coming, it begins the next attempt at once.
	attemptLength = 3

	// reminderInterval is how often a request that goes on without a reply is passed to leaves. It is also the
	// longest time for which such a request misses an address that appears on a leaf without an announcement.
	reminderInterval = 30 * time.Second

	// All scans together are limited to about 10 kbit/s on the uplink of a leaf, after a burst.
	scanInterval = 100 * time.Millisecond
	scanBurst    = 256

	// One sender gets only a part of that, so that its scan does not block the requests of other senders.
	senderInterval = 5 * scanInterval
	senderBurst    = scanBurst / 4
)

// A Throttle limits how many requests for addresses without a known owner are passed to leaves. Such an
// address may be on a leaf, so the first attempt to resolve it passes. Most requests, however, come from
// clients of an address that is gone, or from a scan. The zero value is ready, and safe for concurrent use.
type Throttle struct {
	mu    sync.Mutex
	scans ratelimit.Limiter

	// senders has the buckets that lack tokens. Only a request that scans has allowed takes a token, and
	// a bucket is full after 32 s, so there are never more than about 600 entries.
	senders map[overlay.MAC]ratelimit.Limiter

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
		maps.DeleteFunc(t.senders, func(_ overlay.MAC, l ratelimit.Limiter) bool { return l.Full(now) })
	}

	key := request{m.Source, m.Target}
	s, isCurrent := t.current[key]
	if !isCurrent {
		s = t.previous[key]
	}

	due := s.passed < attemptLength || now.Sub(s.last) >= reminderInterval
	allowed := due && t.takeTokens(now, m.Source)
	if allowed {
		s = series{passed: s.passed + 1, last: now}
	}

	if isCurrent || len(t.current) < maxRequests {
		t.current[key] = s
	}
	return allowed
}

// takeTokens takes a token from the bucket of a sender and a token from the shared bucket. If either bucket is
// empty, it takes nothing and returns false. The caller must hold t.mu.
func (t *Throttle) takeTokens(now time.Time, sender overlay.MAC) bool {
	own, known := t.senders[sender]
	if !known {
		own = ratelimit.Limiter{Interval: senderInterval, Burst: senderBurst}
	}
	if !own.Allow(now) || !t.scans.Allow(now) {
		return false
	}

	if t.senders == nil {
		t.senders = map[overlay.MAC]ratelimit.Limiter{}
	}
	t.senders[sender] = own
	return true
}
