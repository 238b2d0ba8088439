package overlay

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MACAge is how long an FDB entry is kept after the last frame from its address.
	MACAge = 10 * time.Minute
	// MaxMACs limits the size of the FDB, so that a peer that invents addresses can neither exhaust
	// memory nor evict other peers' entries.
	//
	// The FDB is split into 256 shards by address. When a shard is full, a new address evicts the
	// least recently seen entry of the peer with the most entries. A peer evicts its own entries
	// only after they have been idle for a minute. Otherwise the new address is not learned, and
	// frames to it are flooded.
	MaxMACs = 1 << 16

	macShards     = 256 // selected by one byte
	maxPerShard   = MaxMACs / macShards
	macRefreshGap = time.Second // accuracy of the time of the last frame, so that not each frame writes to shared memory

	// macHold is how long after a station's last frame at another peer a local frame with its address
	// may be an echo. Within this time the station moves here only after a loop probe; see mobility.go.
	macHold = 10 * time.Second

	// macIdle is how long a station must be silent to be replaced by another of its peer.
	macIdle = time.Minute
	// macRefusal is the time between two searches for such a station.
	macRefusal = time.Second
)

// A MACEntry is an FDB entry. It records the peer at which an address was last seen.
type MACEntry struct {
	MAC      MAC       `json:"mac"`
	Peer     peer.Name `json:"peer"`
	LastSeen time.Time `json:"last_seen"`
}

// macTable is the FDB: the peer of each station. It is a copy-on-write map in shards: readers load one pointer, and writers
// copy one shard. That suits a table that is read for each frame, and changed when a station is new or moves.
type macTable struct {
	shards  [macShards]macShard
	changed func(MAC) // if set, called without locks after a station was added, moved or removed
}

type macShard struct {
	entries atomic.Pointer[map[MAC]*station]
	mu      sync.Mutex // serializes writers, and guards what follows
	refused peer.Name  // there was no room for a station of this peer recently
	until   time.Time  // nor will there be before this time
}

type station struct {
	peer peer.Name
	seen atomic.Int64 // Unix nanoseconds
}

func (t *macTable) shard(m MAC) *macShard {
	return &t.shards[m[5]^m[4]>>2^m[3]>>4]
}

func (s *macShard) load() map[MAC]*station {
	if p := s.entries.Load(); p != nil {
		return *p
	}
	return nil
}

// lookup returns the peer of m, also if the entry has expired.
func (t *macTable) lookup(m MAC) (peer.Name, bool) {
	if st := t.shard(m).load()[m]; st != nil {
		return st.peer, true
	}
	return 0, false
}

// refresh reports whether m is already known at p, and if so updates its age.
func (t *macTable) refresh(m MAC, p peer.Name, now time.Time) bool {
	st := t.shard(m).load()[m]
	if st == nil || st.peer != p {
		return false
	}
	st.touch(now)
	return true
}

// learn records that m was seen at p. A station of another peer moves if move is set, or if it was not seen there for a
// while; learn returns false if it does not move. Group addresses and zero are not learned.
func (t *macTable) learn(m MAC, p peer.Name, now time.Time, move bool) bool {
	if !m.isStation() {
		return true
	}
	s := t.shard(m)
	if st := s.load()[m]; st != nil {
		if st.peer == p {
			st.touch(now)
			return true
		}
		if !move && st.held(now) {
			return false
		}
	}
	learned, gone, ok := s.insert(m, p, now, move)
	if learned && t.changed != nil {
		t.changed(m)
		if gone != (MAC{}) {
			t.changed(gone)
		}
	}
	return ok
}

// insert adds or moves a station, if need be in place of another one, which it returns as gone. ok is false if the station
// may not move.
func (s *macShard) insert(m MAC, p peer.Name, now time.Time, move bool) (learned bool, gone MAC, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.load()
	if st := old[m]; st != nil && st.peer != p && !move && st.held(now) {
		return false, gone, false // another goroutine has changed it
	}
	if old[m] == nil && len(old) >= maxPerShard {
		if gone, ok = s.makeRoom(p, now); !ok {
			return false, gone, true // full: not learned, but no conflict either
		}
	}
	st := &station{peer: p}
	st.seen.Store(now.UnixNano())
	s.replace(old, func(entries map[MAC]*station) {
		delete(entries, gone)
		entries[m] = st
	})
	return true, gone, true
}

// makeRoom returns the station to replace by one of p. The caller holds mu.
func (s *macShard) makeRoom(p peer.Name, now time.Time) (oldest MAC, ok bool) {
	if p == s.refused && now.Before(s.until) {
		return oldest, false // avoid a search for each invented address
	}
	entries, counts, most := s.load(), map[peer.Name]int{}, p
	for _, st := range entries {
		counts[st.peer]++
		if counts[st.peer] > counts[most] {
			most = st.peer
		}
	}
	if counts[most] <= counts[p]+1 { // otherwise they would displace each other again and again
		most = p
	}
	var last *station
	for m, st := range entries {
		if st.peer == most && (last == nil || st.seen.Load() < last.seen.Load()) {
			oldest, last = m, st
		}
	}
	ok = most != p || last != nil && last.silence(now) >= macIdle
	if !ok {
		s.refused, s.until = p, now.Add(macRefusal)
	}
	return oldest, ok
}

// silence returns the time since the last frame. If the clock was set back, that frame is in the future, and as old as it is far
// away: otherwise the station would neither move nor expire until then.
func (st *station) silence(now time.Time) time.Duration {
	return time.Duration(now.UnixNano() - st.seen.Load()).Abs()
}

func (st *station) held(now time.Time) bool { return st.silence(now) < macHold }

func (st *station) touch(now time.Time) {
	if st.silence(now) > macRefreshGap {
		st.seen.Store(now.UnixNano())
	}
}

// replace publishes a changed copy of the shard. The caller holds mu.
func (s *macShard) replace(old map[MAC]*station, change func(map[MAC]*station)) {
	entries := make(map[MAC]*station, len(old)+1)
	maps.Copy(entries, old)
	change(entries)
	s.entries.Store(&entries)
}

// removeIf removes the stations for which drop returns true.
func (t *macTable) removeIf(drop func(*station) bool) {
	for i := range t.shards {
		gone := t.shards[i].removeIf(drop)
		for _, m := range gone {
			if t.changed != nil {
				t.changed(m)
			}
		}
	}
}

func (s *macShard) removeIf(drop func(*station) bool) (gone []MAC) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.load()
	for m, st := range old {
		if drop(st) {
			gone = append(gone, m)
		}
	}
	if len(gone) > 0 {
		s.replace(old, func(entries map[MAC]*station) {
			for _, m := range gone {
				delete(entries, m)
			}
		})
	}
	return gone
}

// list returns all entries in order of addresses.
func (t *macTable) list() []MACEntry {
	var out []MACEntry
	for i := range t.shards {
		for m, st := range t.shards[i].load() {
			out = append(out, MACEntry{MAC: m, Peer: st.peer, LastSeen: time.Unix(0, st.seen.Load())})
		}
	}
	slices.SortFunc(out, func(a, b MACEntry) int { return slices.Compare(a.MAC[:], b.MAC[:]) })
	return out
}
