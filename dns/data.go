package dns

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
)

// A delta is a set of entries that is queued for sending. It is immutable, so it is encoded only
// once for all connections.
type delta struct {
	at int64 // Unix seconds
	// runs holds the entries, oldest run first. Each run is in wire order, has unique keys, and is more
	// than twice as long as the next run. A key may occur in several runs.
	runs    [][]Entry
	encoded func() [][]byte
	canWait bool
}

// newDelta returns a delta, or nil if entries is empty. It takes ownership of the slice.
//
// Weave Net 2.8 can crash on a message that has the same entry twice. If several entries have the
// same key, newDelta therefore keeps only the newest version, with the name spelled as in the first
// occurrence.
func newDelta(at int64, entries []Entry) gossip.Data { return newDeferrableDelta(at, entries, false) }

// newDeferrableDelta is like newDelta, and sets the result of CanWait.
func newDeferrableDelta(at int64, entries []Entry, canWait bool) gossip.Data {
	if len(entries) == 0 {
		return nil
	}
	return deltaOfRuns(at, [][]Entry{newRun(entries)}, canWait)
}

func deltaOfRuns(at int64, runs [][]Entry, canWait bool) *delta {
	d := &delta{at: at, runs: runs, canWait: canWait}
	d.encoded = sync.OnceValue(func() [][]byte { return encode(d.at, d.entries()) })
	return d
}

// entries returns all entries in wire order, with unique keys. The caller must not modify them.
func (d *delta) entries() []Entry {
	if len(d.runs) == 1 {
		return d.runs[0]
	}
	return newRun(slices.Concat(d.runs...))
}

// newRun removes duplicate keys as newDelta describes, and sorts the entries. It reuses the slice.
func newRun(entries []Entry) []Entry {
	seen := make(map[key]int, len(entries))
	unique := entries[:0]
	for _, e := range entries {
		i, twice := seen[e.key()]
		switch {
		case !twice:
			seen[e.key()] = len(unique)
			unique = append(unique, e)
		case e.newerThan(unique[i]):
			e.Hostname = unique[i].Hostname
			unique[i] = e
		}
	}
	slices.SortFunc(unique, wireCompare)
	return unique
}

// Encode implements [gossip.Data].
func (d *delta) Encode() [][]byte { return d.encoded() }

var _ gossip.DeferrableData = (*delta)(nil)

// CanWait implements [gossip.DeferrableData].
func (d *delta) CanWait() bool { return d.canWait }

// Merge implements [gossip.Data].
func (d *delta) Merge(other gossip.Data) gossip.Data {
	switch o := other.(type) {
	case *delta:
		return deltaOfRuns(max(d.at, o.at), joinRuns(d.runs, o.runs), d.canWait && o.canWait)
	case *state:
		return o
	}
	return d
}

// joinRuns returns the runs of two deltas, and modifies neither.
//
// A burst of registrations merges one entry at a time into the queued delta. Combining only runs of
// similar length, as a log-structured merge tree does, copies each entry O(log n) times instead of
// n times, and still keeps repeated keys from piling up.
func joinRuns(older, newer [][]Entry) [][]Entry {
	runs := slices.Clone(older)
	for _, run := range newer {
		for len(runs) > 0 && len(runs[len(runs)-1]) <= 2*len(run) {
			last := len(runs) - 1
			run = newRun(slices.Concat(runs[last], run))
			runs = runs[:last]
		}
		runs = append(runs, run)
	}
	return runs
}

// stateFresh is how long the encoding of an unchanged table keeps its timestamp. Weave Net 2.8 rejects
// messages that are more than 15 minutes old.
const stateFresh = 30 * time.Second

// A state is the [gossip.Data] for all entries of one IP family, except expired tombstones.
//
// It reads the table when it is encoded, not when it is queued, so it can replace any delta in the
// same send queue. The only entries lost that way are corrections that did not fit into a full
// table. They are generated again the next time a peer sends the wrong entry.
type state struct {
	t      *Table
	v6     bool // selects the IPv6 entries instead of the IPv4 entries
	sender gossip.Sender
	heard  atomic.Bool // a neighbour has sent its table, or a part of it

	mu      sync.Mutex // guards the fields below; must be locked before Table.mu
	encoded [][]byte   // the cached result of Encode, or nil
	at      time.Time
	changes uint64 // the value of Table.changes when encoded was computed
	sum     uint64 // the result of total at that time, which also changes when a tombstone expires
}

// includes reports whether e is part of the state. now is in Unix seconds.
func (s *state) includes(e *Entry, now int64) bool { return e.Addr.Is6() == s.v6 && !expired(*e, now) }

// has is like includes for a record of the table.
func (s *state) has(rec *record, now int64) bool {
	return !rec.remembered && s.includes(&rec.Entry, now)
}

// onGossip handles a gossip message, and returns the data to forward.
func (s *state) onGossip(msg []byte) (gossip.Data, error) {
	if s.skipEqual(msg) {
		return nil, nil
	}

	parse := decode
	if s.v6 {
		parse = decode6
	}
	got, err := s.t.receive(msg, parse)
	if err != nil {
		return nil, err
	}
	s.heard.Store(true)
	return s.t.newUpdate(s.t.cfg.Now().Unix(), got.fresh), nil
}

// skipEqual reports whether a message has exactly the entries that Encode would send, so that there is nothing
// to merge. It checks the timestamp of such a message as receive does.
func (s *state) skipEqual(msg []byte) bool {
	if s.v6 || !s.heard.Load() {
		return false
	}
	theirs, ok := findStamp(msg)
	if !ok {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	now := s.t.cfg.Now()
	if len(s.encoded) != 1 {
		return false
	}
	ours, ok := findStamp(s.encoded[0])
	if !ok || !ours.sameEntries(theirs) || !s.isCached(now) {
		return false
	}

	s.t.checkClock(theirs.at(), now)
	return true
}

// isCached reports whether s.encoded has the current entries. The caller holds s.mu.
func (s *state) isCached(now time.Time) bool {
	s.t.mu.RLock()
	defer s.t.mu.RUnlock()
	return s.encoded != nil && s.changes == s.t.changes.Load() && s.sum == s.total(now.Unix())
}

// Encode implements [gossip.Data].
func (s *state) Encode() [][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := s.t.cfg.Now()
	cached := s.isCached(now)
	if age := now.Sub(s.at); cached && age >= 0 && age < stateFresh {
		return s.encoded
	}

	// The IPv6 channel needs no such shortcut, because Weave Net does not read it.
	if cached && !s.v6 {
		if msgs := restamp(s.encoded, now.Unix()); msgs != nil {
			s.encoded, s.at = msgs, now
			return msgs
		}
	}

	s.t.mu.RLock()
	entries := make([]Entry, 0, len(s.t.recs.all))
	for _, rec := range s.t.recs.all {
		if s.has(rec, now.Unix()) {
			entries = append(entries, rec.Entry)
		}
	}
	s.changes = s.t.changes.Load()
	s.sum = s.total(now.Unix())
	s.t.mu.RUnlock()

	slices.SortFunc(entries, wireCompare)
	s.at = now
	if s.v6 {
		s.encoded = encode6(now.Unix(), entries)
	} else {
		s.encoded = encode(now.Unix(), entries)
	}
	return s.encoded
}

// Merge implements [gossip.Data].
func (s *state) Merge(gossip.Data) gossip.Data { return s }
