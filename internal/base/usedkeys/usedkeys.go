// Package usedkeys remembers recently used encryption keys, so that a cipher whose nonces start at
// zero can refuse to use a key twice.
package usedkeys

import (
	"crypto/sha256"
	"sync"
)

// Capacity is the number of most recent keys that a Set is certain to remember. A full Set holds twice
// as many, in about 300 KiB.
const Capacity = 4096

// A fingerprint identifies a key without revealing it, so a Set does not weaken forward secrecy.
type fingerprint [16]byte

// A Set holds the fingerprints of recent keys. The zero value is empty. It is safe for concurrent use.
type Set struct {
	mu                sync.Mutex
	current, previous map[fingerprint]bool
}

// Add records a key and reports whether it is new. The use names the cipher and the range of nonces,
// because the same key may safely serve several uses.
func (s *Set) Add(key []byte, use string) bool {
	sum := sha256.Sum256(append([]byte(use+"\x00"), key...))
	f := fingerprint(sum[:])

	s.mu.Lock()
	defer s.mu.Unlock()
	seen := s.current[f] || s.previous[f]
	if s.current == nil || len(s.current) == Capacity {
		s.current, s.previous = map[fingerprint]bool{}, s.current
	}
	s.current[f] = true // even if it was seen: a caller that keeps retrying a key must never succeed
	return !seen
}
