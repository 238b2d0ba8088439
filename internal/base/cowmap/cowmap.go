// Package cowmap provides a copy-on-write map: readers take no lock, writers copy the map.
package cowmap

import (
	"maps"
	"sync"
	"sync/atomic"
)

// Map is a map for many reads and few writes. The zero value is empty. It is safe for concurrent use.
type Map[K comparable, V any] struct {
	snapshot atomic.Pointer[map[K]V] // immutable
	mu       sync.Mutex              // serializes writers
}

// All returns the current content, which the caller must not change. Later writes do not affect it.
func (m *Map[K, V]) All() map[K]V {
	if p := m.snapshot.Load(); p != nil {
		return *p
	}
	return nil
}

// Get returns the value of a key, the zero value if there is none.
func (m *Map[K, V]) Get(k K) V { return m.All()[k] }

// Update applies f to a copy of the map, and publishes the copy.
func (m *Map[K, V]) Update(f func(map[K]V)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	next := maps.Clone(m.All())
	if next == nil {
		next = map[K]V{}
	}
	f(next)
	m.snapshot.Store(&next)
}
