package fdb

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MaxAge is how long an entry is kept after the last frame from its address.
	MaxAge = 10 * time.Minute
	// MaxEntries limits the size of the table; see vswitch.MaxMACs.
	MaxEntries = 1 << 16

	macShards   = 256 // selected by one byte
	maxPerShard = MaxEntries / macShards
	// macRefreshGap is the resolution of an entry's age. Recording every frame would make all CPUs write to
	// the same cache line.
	macRefreshGap = time.Second

	// macHold is how long after an address was last seen at another peer a local frame from it may be an
	// echo. Within this time the address moves here only after a loop probe; see mobility.go.
	macHold = 10 * time.Second

	// macIdle is how long an address must be idle before another address of the same peer may evict it.
	macIdle = time.Minute
	// macRefusal is the time between two searches for such an address.
	macRefusal = time.Second
)

// A table maps MAC addresses to peers. It is read for every frame and changes rarely, so it is a sharded
// copy-on-write map: readers load one pointer, and writers copy one shard.
type table struct {
	shards  [macShards]shard
	changed func(overlay.MAC) // may be nil
}

type shard struct {
	entries atomic.Pointer[map[overlay.MAC]*entry]
	mu      sync.Mutex // serializes writers, and guards the fields below
	refused peer.Name  // the peer that last found no room
	until   time.Time  // when to search for room for that peer again
}

type entry struct {
	peer peer.Name
	seen atomic.Int64 // Unix nanoseconds
}

func (t *table) shardOf(m overlay.MAC) *shard {
	return &t.shards[m[5]^m[4]>>2^m[3]>>4]
}

func (s *shard) load() map[overlay.MAC]*entry {
	if p := s.entries.Load(); p != nil {
		return *p
	}
	return nil
}

// Lookup returns the peer of an address, even if its entry is due to expire.
func (t *table) Lookup(m overlay.MAC) (peer.Name, bool) {
	if e := t.shardOf(m).load()[m]; e != nil {
		return e.peer, true
	}
	return 0, false
}

// Refresh reports whether m is already known at p, and if so updates its age.
func (t *table) Refresh(m overlay.MAC, p peer.Name, now time.Time) bool {
	e := t.shardOf(m).load()[m]
	if e == nil || e.peer != p {
		return false
	}
	e.touch(now)
	return true
}

// learn records that m was seen at p. If m is known at another peer, it moves only if move is set or if it
// has been idle there for macHold; otherwise learn returns false. It ignores group addresses and zero.
func (t *table) learn(m overlay.MAC, p peer.Name, now time.Time, move bool) bool {
	if !isUnicast(m) {
		return true
	}
	s := t.shardOf(m)
	if e := s.load()[m]; e != nil {
		if e.peer == p {
			e.touch(now)
			return true
		}
		if !move && e.held(now) {
			return false
		}
	}
	learned, gone, ok := s.insert(m, p, now, move)
	if learned && t.changed != nil {
		t.changed(m)
		if gone != (overlay.MAC{}) {
			t.changed(gone)
		}
	}
	return ok
}

// insert adds or moves an address, and returns the address that it has evicted, if any. ok is false if the
// address may not move.
func (s *shard) insert(m overlay.MAC, p peer.Name, now time.Time, move bool) (learned bool, gone overlay.MAC, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.load()
	if e := old[m]; e != nil && e.peer != p && !move && e.held(now) {
		return false, gone, false // another goroutine has changed it
	}
	if old[m] == nil && len(old) >= maxPerShard {
		if gone, ok = s.makeRoom(p, now); !ok {
			return false, gone, true // full: not learned, but no conflict either
		}
	}
	e := &entry{peer: p}
	e.seen.Store(now.UnixNano())
	s.replace(old, func(entries map[overlay.MAC]*entry) {
		delete(entries, gone)
		entries[m] = e
	})
	return true, gone, true
}

// makeRoom selects the address to evict in favour of an address of p. The caller holds mu.
func (s *shard) makeRoom(p peer.Name, now time.Time) (oldest overlay.MAC, ok bool) {
	if p == s.refused && now.Before(s.until) {
		return oldest, false // avoid a search for each invented address
	}
	entries, counts, most := s.load(), map[peer.Name]int{}, p
	for _, e := range entries {
		counts[e.peer]++
		if counts[e.peer] > counts[most] {
			most = e.peer
		}
	}
	if counts[most] <= counts[p]+1 { // otherwise they would displace each other again and again
		most = p
	}
	var last *entry
	for m, e := range entries {
		if e.peer == most && (last == nil || e.seen.Load() < last.seen.Load()) {
			oldest, last = m, e
		}
	}
	ok = most != p || last != nil && last.silence(now) >= macIdle
	if !ok {
		s.refused, s.until = p, now.Add(macRefusal)
	}
	return oldest, ok
}

// silence returns the time since the last frame. If the clock was set back, that frame lies in the future.
// The absolute value lets the address move and expire anyway.
func (e *entry) silence(now time.Time) time.Duration {
	return time.Duration(now.UnixNano() - e.seen.Load()).Abs()
}

func (e *entry) held(now time.Time) bool { return e.silence(now) < macHold }

func (e *entry) touch(now time.Time) {
	if e.silence(now) > macRefreshGap {
		e.seen.Store(now.UnixNano())
	}
}

// replace publishes a changed copy of the shard. The caller holds mu.
func (s *shard) replace(old map[overlay.MAC]*entry, change func(map[overlay.MAC]*entry)) {
	entries := make(map[overlay.MAC]*entry, len(old)+1)
	maps.Copy(entries, old)
	change(entries)
	s.entries.Store(&entries)
}

// removeIf removes the entries for which drop returns true.
func (t *table) removeIf(drop func(overlay.MAC, *entry) bool) {
	for i := range t.shards {
		gone := t.shards[i].removeIf(drop)
		for _, m := range gone {
			if t.changed != nil {
				t.changed(m)
			}
		}
	}
}

func (s *shard) removeIf(drop func(overlay.MAC, *entry) bool) (gone []overlay.MAC) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.load()
	for m, e := range old {
		if drop(m, e) {
			gone = append(gone, m)
		}
	}
	if len(gone) > 0 {
		s.replace(old, func(entries map[overlay.MAC]*entry) {
			for _, m := range gone {
				delete(entries, m)
			}
		})
	}
	return gone
}

// Each calls f for all entries, in no particular order.
func (t *table) Each(f func(m overlay.MAC, at peer.Name, seen time.Time)) {
	for i := range t.shards {
		for m, e := range t.shards[i].load() {
			f(m, e.peer, time.Unix(0, e.seen.Load()))
		}
	}
}
