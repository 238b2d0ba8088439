package mesh

import (
	"hash/maphash"
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxSurrogates      = 1024               // channels that are relayed at a time
	maxRemembered      = 4096               // payloads remembered for each
	maxRememberedTotal = 64 * maxRemembered // payloads remembered for all channels, about 10 MB

	// pullWindow is the minimum pause between two relayed pulls of a channel, which ends the flood of pulls.
	// It is also how long the responses are relayed to all neighbours.
	pullWindow = time.Second
)

// surrogates decides which messages are relayed on channels that were not joined locally (section
// 5.7 of docs/protocol/weavenet-mesh.md). Gossip is relayed unless it was seen recently. Payloads
// are remembered by hash, and idle channels expire, so memory use is bounded. It is safe for
// concurrent use.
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
	seen   map[uint64]time.Time // when a payload was received, by its hash
	last   time.Time            // the last message
	pulled time.Time            // when a pull was last relayed
}

func newSurrogates(interval time.Duration) *surrogates {
	return &surrogates{interval: interval, seed: maphash.MakeSeed(), channels: map[string]*surrogate{}}
}

// admit reports whether a broadcast may be relayed, which requires room for its channel.
func (s *surrogates) admit(channel []byte, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.channelLocked(channel, now) != nil
}

// fresh reports whether a gossip payload is new and should be relayed. It remembers the payload.
func (s *surrogates) fresh(channel, payload []byte, now time.Time) bool {
	h := maphash.Bytes(s.seed, payload)
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.channelLocked(channel, now)
	if c == nil {
		return false
	}
	if _, have := c.seen[h]; have {
		return false
	}
	s.forgetLocked(c, now.Add(-s.interval))
	if s.remembered >= maxRememberedTotal {
		s.expireLocked(now)
	}
	if len(c.seen) >= maxRemembered || s.remembered >= maxRememberedTotal {
		s.dropped.Add(1)
		return false
	}
	c.seen[h] = now
	s.remembered++
	return true
}

// beginPull reports whether a pull may be relayed. If so, it forgets the channel's payloads, because the
// responses may repeat them.
func (s *surrogates) beginPull(channel []byte, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.channelLocked(channel, now)
	if c == nil || now.Sub(c.pulled) < pullWindow {
		return false
	}
	c.pulled = now
	s.forgetLocked(c, now)
	return true
}

// pulling reports whether responses to a relayed pull are expected.
func (s *surrogates) pulling(channel []byte, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.channels[string(channel)]
	return c != nil && now.Sub(c.pulled) < pullWindow
}

// forgetLocked drops the payloads of a channel that were received no later than limit.
func (s *surrogates) forgetLocked(c *surrogate, limit time.Time) {
	s.remembered -= len(c.seen)
	maps.DeleteFunc(c.seen, func(_ uint64, received time.Time) bool { return !received.After(limit) })
	s.remembered += len(c.seen)
}

// channelLocked returns the state of a channel, or nil if too many channels are active.
func (s *surrogates) channelLocked(channel []byte, now time.Time) *surrogate {
	c := s.channels[string(channel)]
	if c == nil {
		if len(s.channels) >= maxSurrogates {
			s.expireLocked(now)
		}
		if len(s.channels) >= maxSurrogates {
			s.dropped.Add(1)
			return nil
		}
		c = &surrogate{seen: map[uint64]time.Time{}}
		s.channels[string(channel)] = c
	}
	c.last = now
	return c
}

func (s *surrogates) expireLocked(now time.Time) {
	for name, c := range s.channels {
		if now.Sub(c.last) > s.interval {
			s.remembered -= len(c.seen)
			delete(s.channels, name)
		}
	}
}
