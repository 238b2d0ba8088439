package mesh

import (
	"hash/maphash"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	maxSurrogates      = 1 << 16            // channels whose gossip is relayed at a time, about 30 MB
	maxRemembered      = 4096               // payloads remembered for each
	maxRememberedTotal = 64 * maxRemembered // payloads remembered for all channels, about 10 MB

	// pullWindow is the minimum pause between two pulls of a channel that are relayed to one neighbour, which
	// keeps pulls from circling. It is also how long the responses are expected.
	pullWindow = time.Second
)

// surrogates keeps gossip from circling on channels that were not joined locally (section 5.7 of
// docs/protocol/weavenet-mesh.md). Payloads are remembered by hash, and idle channels expire, so memory
// use is bounded. It is safe for concurrent use.
type surrogates struct {
	interval time.Duration
	seed     maphash.Seed

	loops   loopGuard
	dropped atomic.Uint64 // messages dropped for want of room, or as strays

	mu         sync.Mutex
	channels   map[string]*surrogate
	remembered int // in all channels
}

type surrogate struct {
	seen map[uint64]time.Time // when a payload was received, by its hash

	toLeaves     uint64    // the hash of the last payload that was relayed to leaves
	toLeavesEnds time.Time // until then, that payload is not repeated

	askers map[peer.Name]time.Time // when a neighbour last sent a pull
	asked  map[peer.Name]time.Time // when a pull was last relayed to a neighbour
	pulled time.Time               // the latest time in askers
}

func newSurrogates(interval time.Duration) *surrogates {
	return &surrogates{interval: interval, seed: maphash.MakeSeed(), channels: map[string]*surrogate{}}
}

// fresh reports whether a gossip payload is new and should be relayed. It remembers the payload.
func (s *surrogates) fresh(channel, payload []byte, now time.Time) bool {
	h := maphash.Bytes(s.seed, payload)
	s.mu.Lock()
	defer s.mu.Unlock()

	c := s.channelLocked(channel)
	if c == nil {
		return false
	}
	if _, have := c.seen[h]; have {
		return false
	}

	s.forgetLocked(c, now.Add(-s.interval))
	if len(c.seen) >= maxRemembered || s.remembered >= maxRememberedTotal {
		s.dropped.Add(1)
		return false
	}

	c.seen[h] = now
	s.remembered++
	return true
}

// freshForLeaves reports whether a payload that is fresh should be relayed to leaves too. Anti-entropy
// repeats an unchanged state in every gossip interval, but a leaf gets it only in its own rounds.
func (s *surrogates) freshForLeaves(channel, payload []byte, now time.Time) bool {
	h := maphash.Bytes(s.seed, payload)
	s.mu.Lock()
	defer s.mu.Unlock()

	c := s.channelLocked(channel)
	if c == nil || (c.toLeaves == h && now.Before(c.toLeavesEnds)) {
		return false
	}
	c.toLeaves, c.toLeavesEnds = h, now.Add(leafRounds*s.interval)
	return true
}

// beginPull records the pull of a neighbour, and returns the hops to which it may be relayed now.
func (s *surrogates) beginPull(channel []byte, from peer.Name, hops []peer.Name, now time.Time) (due []peer.Name) {
	s.mu.Lock()
	defer s.mu.Unlock()

	c := s.channelLocked(channel)
	if c == nil {
		return nil
	}

	if now.Sub(c.pulled) >= pullWindow {
		c.askers = map[peer.Name]time.Time{}
		c.asked = map[peer.Name]time.Time{}
	}
	c.askers[from] = now
	c.pulled = now

	for _, hop := range hops {
		if now.Sub(c.asked[hop]) >= pullWindow {
			c.asked[hop] = now
			due = append(due, hop)
		}
	}
	if len(due) > 0 {
		s.forgetLocked(c, now) // the responses may repeat earlier payloads
	}
	return due
}

// askers returns the neighbours that expect a response to a pull.
func (s *surrogates) askers(channel []byte, now time.Time) (names []peer.Name) {
	s.mu.Lock()
	defer s.mu.Unlock()

	c := s.channels[string(channel)]
	if c == nil {
		return nil
	}

	for name, at := range c.askers {
		if now.Sub(at) < pullWindow {
			names = append(names, name)
		}
	}
	return names
}

// expire forgets old payloads and idle channels. It must be called once per gossip interval. An unchanged
// state is then relayed again, which repairs its loss if this peer is the only way to a subscriber.
func (s *surrogates) expire(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for name, c := range s.channels {
		s.forgetLocked(c, now.Add(-s.interval))
		if len(c.seen) == 0 && now.Sub(c.pulled) >= pullWindow && now.After(c.toLeavesEnds) {
			delete(s.channels, name)
		}
	}
}

// forgetLocked drops the payloads of a channel that were received no later than limit.
func (s *surrogates) forgetLocked(c *surrogate, limit time.Time) {
	s.remembered -= len(c.seen)
	maps.DeleteFunc(c.seen, func(_ uint64, received time.Time) bool { return !received.After(limit) })
	s.remembered += len(c.seen)
}

// channelLocked returns the state of a channel, or nil if too many channels are active.
func (s *surrogates) channelLocked(channel []byte) *surrogate {
	if c := s.channels[string(channel)]; c != nil {
		return c
	}
	if len(s.channels) >= maxSurrogates {
		s.dropped.Add(1)
		return nil
	}

	c := &surrogate{seen: map[uint64]time.Time{}}
	s.channels[string(channel)] = c
	return c
}
