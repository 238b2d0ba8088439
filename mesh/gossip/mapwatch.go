package gossip

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
)

// A MapEvent reports the new state of one key of a [Map].
type MapEvent struct {
	Key     string
	Value   []byte // nil if Deleted is set
	Deleted bool   // the key was deleted, it expired, or its writer left
}

// A watcher collects the keys that have changed since its consumer last looked.
type watcher struct {
	prefix  string
	pending map[string]bool // whether the consumer believes that the key exists; guarded by Map.mu
	wake    chan struct{}
}

// Watch returns an iterator that yields an event for every existing key, and then an event for every
// local or remote change. The iteration ends when ctx is done or the map stops.
//
// A slow consumer never blocks the map and never misses the final state of a key. Instead, it skips
// intermediate values. The loop body may call any method of the Map.
func (m *Map) Watch(ctx context.Context) iter.Seq[MapEvent] { return m.WatchPrefix(ctx, "") }

// WatchPrefix is like [Map.Watch], but yields events only for the keys that start with prefix. Other
// keys neither delay the first event nor wake the consumer.
func (m *Map) WatchPrefix(ctx context.Context, prefix string) iter.Seq[MapEvent] {
	return func(yield func(MapEvent) bool) {
		w := &watcher{prefix: prefix, pending: map[string]bool{}, wake: make(chan struct{}, 1)}
		m.mu.Lock()
		m.replica.Expire(time.Now())
		snapshot := m.replica.Prefix(prefix)
		m.watchers[w] = struct{}{}
		m.mu.Unlock()
		defer func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			delete(m.watchers, w)
		}()
		for key, value := range snapshot {
			if ctx.Err() != nil || !yield(MapEvent{Key: key, Value: []byte(value)}) {
				return
			}
		}
		for stopped := false; !stopped; {
			select {
			case <-w.wake:
			case <-m.stopped:
				stopped = true // the consumer still gets the last changes
			case <-ctx.Done():
				return
			}
			changes := m.takePending(w)
			slices.SortFunc(changes, func(a, b change) int { return strings.Compare(a.key, b.key) })
			for _, c := range changes {
				e := MapEvent{Key: c.key, Deleted: !c.exists}
				if c.exists {
					e.Value = []byte(c.value)
				}
				if ctx.Err() != nil || !yield(e) {
					return
				}
			}
		}
	}
}

// change is the new state of a key.
type change struct {
	key, value string
	exists     bool
}

func (m *Map) takePending(w *watcher) []change {
	m.mu.Lock()
	defer m.mu.Unlock()
	changes := make([]change, 0, len(w.pending))
	for key := range w.pending {
		value, exists := m.replica.Get(key)
		changes = append(changes, change{key, value, exists})
	}
	w.pending = map[string]bool{}
	return changes
}

// notify records a change for all watchers. The caller holds mu.
func (m *Map) notify(key string, existed, exists bool) {
	for w := range m.watchers {
		if !strings.HasPrefix(key, w.prefix) {
			continue
		}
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
		chans.Wake(w.wake)
	}
}
