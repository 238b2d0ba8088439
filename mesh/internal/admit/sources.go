package admit

import (
	"net/netip"
	"sync"
	"time"
)

const (
	// MaxHandshakes limits the inbound connections that are in the handshake at the same time.
	MaxHandshakes = 256

	sourceInterval      = 2 * AcceptInterval // so that one source gets at most half of the accepted connections
	MaxSourceHandshakes = MaxHandshakes / 4
	maxWatched          = 1024 // sources that are tracked at a time
	sourcePrefixIPv6    = 64   // hosts choose the other bits themselves
)

// sources limits the connection rate and the number of unfinished handshakes of each source, so
// that one hostile or broken host cannot use up the shared limits. It is safe for concurrent use.
type sources struct {
	mu      sync.Mutex
	watched map[netip.Prefix]*source
}

type source struct {
	bucket     bucket
	handshakes int
}

func newSources() *sources { return &sources{watched: map[netip.Prefix]*source{}} }

func sourceOf(a netip.Addr) netip.Prefix {
	bits := a.BitLen()
	if a.Is6() {
		bits = sourcePrefixIPv6
	}
	p, _ := a.WithZone("").Prefix(bits)
	return p
}

// admit reports whether a connection from a may start its handshake. If so, the caller must call
// release afterwards. Sources that do not fit into the table are admitted, because no single source
// is the problem then.
func (s *sources) admit(a netip.Addr, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := sourceOf(a)
	src := s.watched[key]
	if src == nil {
		if len(s.watched) >= maxWatched {
			s.expireLocked(now)
		}
		if len(s.watched) >= maxWatched {
			return true
		}
		src = &source{bucket: newBucket(now, sourceInterval)}
		s.watched[key] = src
	}
	if src.handshakes >= MaxSourceHandshakes || src.bucket.next.After(now) {
		return false
	}
	src.bucket.take(now)
	src.handshakes++
	return true
}

// release records the end of a handshake.
func (s *sources) release(a netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if src := s.watched[sourceOf(a)]; src != nil && src.handshakes > 0 {
		src.handshakes--
	}
}

// expireLocked drops sources that have used none of their limits.
func (s *sources) expireLocked(now time.Time) {
	for key, src := range s.watched {
		if src.handshakes == 0 && src.bucket.full(now) {
			delete(s.watched, key)
		}
	}
}
