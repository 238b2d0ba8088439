package dns

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
)

// delta is a part of the table that is being sent. It is immutable, and encoded once for all connections.
type delta struct {
	at      int64   // Unix seconds
	entries []Entry // in wire order, each identity once
	encoded func() [][]byte
}

// newDelta returns a delta, or nil without entries. It keeps the slice. Of entries with one identity only the newest stays,
// in the spelling of the first: two of them in a message crash a process of Weave Net 2.8.
func newDelta(at int64, entries []Entry) gossip.Data {
	if len(entries) == 0 {
		return nil
	}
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
	d := &delta{at: at, entries: unique}
	d.encoded = sync.OnceValue(func() [][]byte { return encode(d.at, d.entries) })
	return d
}

// Encode implements [gossip.Data].
func (d *delta) Encode() [][]byte { return d.encoded() }

// Merge implements [gossip.Data].
func (d *delta) Merge(other gossip.Data) gossip.Data {
	switch o := other.(type) {
	case *delta:
		return newDelta(max(d.at, o.at), slices.Concat(d.entries, o.entries))
	case *state:
		return o
	}
	return d
}

// stateFresh is how long an encoding of the whole table is reused if nothing changes. Weave Net 2.8 accepts a message up to
// 15 minutes after its time.
const stateFresh = 30 * time.Second

// state is the whole table without expired tombstones, as it is when it is encoded. It includes every delta that waits beside
// it, apart from corrections that a full table has no room for; these are made again.
type state struct {
	t      *Table
	v6     bool // the IPv6 entries instead of the IPv4 entries
	sender gossip.Sender
	heard  atomic.Bool // a neighbour has sent its table, or a part of it

	mu      sync.Mutex // held while encoding; taken before the table's
	encoded [][]byte   // nil: none yet
	at      time.Time
	changes uint64 // of the table when encoded
}

// includes reports whether an entry belongs to the state at a time in Unix seconds.
func (s *state) includes(e *Entry, now int64) bool { return e.Addr.Is6() == s.v6 && !expired(*e, now) }

// onGossip handles a gossip message, and returns the data to forward.
func (s *state) onGossip(msg []byte) (gossip.Data, error) {
	parse := decode
	if s.v6 {
		parse = decode6
	}
	got, err := s.t.receive(msg, parse)
	if err != nil {
		return nil, err
	}
	s.heard.Store(true)
	return newDelta(s.t.cfg.Now().Unix(), got.fresh), nil
}

// Encode implements [gossip.Data].
func (s *state) Encode() [][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.t.cfg.Now()
	if age := now.Sub(s.at); s.encoded != nil && s.changes == s.t.changes.Load() && age >= 0 && age < stateFresh {
		return s.encoded
	}
	s.t.mu.RLock()
	entries := make([]Entry, 0, len(s.t.recs.all))
	for _, rec := range s.t.recs.all {
		if s.includes(&rec.Entry, now.Unix()) {
			entries = append(entries, rec.Entry)
		}
	}
	s.changes = s.t.changes.Load()
	s.t.mu.RUnlock()
	slices.SortFunc(entries, wireCompare)
	if s.at = now; s.v6 {
		s.encoded = encode6(now.Unix(), entries)
	} else {
		s.encoded = encode(now.Unix(), entries)
	}
	return s.encoded
}

// Merge implements [gossip.Data].
func (s *state) Merge(gossip.Data) gossip.Data { return s }
