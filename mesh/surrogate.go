package mesh

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxSurrogates = 64   // channels that are relayed at a time
	maxRemembered = 4096 // payloads remembered for each
)

// surrogates decides which messages are relayed on channels that were not joined locally (section
// 5.7 of docs/protocol/weavenet-mesh.md). Gossip is relayed unless it was seen recently. Payloads
// are remembered by hash, and idle channels expire, so memory use is bounded. It is safe for
// concurrent use.
type surrogates struct {
	interval time.Duration
	seed     maphash.Seed

	dropped atomic.Uint64 // messages dropped for want of room

	mu       sync.Mutex
	channels map[string]*surrogate
}

type surrogate struct {
	seen map[uint64]time.Time // when a payload was received, by its hash
	last time.Time            // the last message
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
	limit := now.Add(-s.interval)
	for k, t := range c.seen {
		if !t.After(limit) {
			delete(c.seen, k)
		}
	}
	if len(c.seen) >= maxRemembered {
		s.dropped.Add(1)
		return false
	}
	c.seen[h] = now
	return true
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
			delete(s.channels, name)
		}
	}
}
