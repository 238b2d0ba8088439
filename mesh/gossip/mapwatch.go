package gossip

import (
	"context"
	"iter"
	"time"
)

// A MapEvent reports the new state of one key of a [Map].
type MapEvent struct {
	Key     string
	Value   []byte // nil if Deleted is set
	Deleted bool   // the key was deleted, it expired, or its writer left
}

// A watcher collects the keys that have changed since its consumer last looked.
type watcher struct {
	pending map[string]bool // whether the consumer believes that the key exists; guarded by Map.mu
	wake    chan struct{}
}

// Watch returns an iterator that yields an event for every existing key, and then an event for every
// local or remote change. The iteration ends when ctx is done or Run returns.
//
// A slow consumer never blocks the map and never misses the final state of a key. Instead, it skips
// intermediate values. The loop body may call any method of the Map.
func (m *Map) Watch(ctx context.Context) iter.Seq[MapEvent] {
	return func(yield func(MapEvent) bool) {
		w := &watcher{pending: map[string]bool{}, wake: make(chan struct{}, 1)}
		m.mu.Lock()
		m.replica.Expire(time.Now())
		items := m.snapshot()
		m.watchers[w] = struct{}{}
		m.mu.Unlock()
		defer func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			delete(m.watchers, w)
		}()
		for {
			for _, it := range sortItems(items) {
				e := MapEvent{Key: it.key, Deleted: !it.exists}
				if it.exists {
					e.Value = []byte(it.value)
				}
				if ctx.Err() != nil || !yield(e) {
					return
				}
			}
			select {
			case <-w.wake:
				items = m.takePending(w)
			case <-ctx.Done():
				return
			case <-m.stopped:
				return
			}
		}
	}
}

func (m *Map) takePending(w *watcher) []item {
	m.mu.Lock()
	defer m.mu.Unlock()
	items := make([]item, 0, len(w.pending))
	for key := range w.pending {
		value, exists := m.replica.Get(key)
		items = append(items, item{key, value, exists})
	}
	w.pending = map[string]bool{}
	return items
}

// notify records a change for all watchers. The caller holds mu.
func (m *Map) notify(key string, existed, exists bool) {
	for w := range m.watchers {
		known, ok := w.pending[key]
		if !ok {
			known = existed
		}
		if !known && !exists {
			// The consumer never saw this key. Dropping it bounds the memory of a stalled watcher.
			delete(w.pending, key)
			continue
		}
		w.pending[key] = known
		signal(w.wake)
	}
}
