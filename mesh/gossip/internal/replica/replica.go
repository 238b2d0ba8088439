// Package replica holds one peer's copy of a gossip.Map, and implements the messages that
// docs/protocol/gossip-map.md specifies. It has no goroutines, locks or clock.
//
// Every write is identified by its writer and a sequence number. A replica remembers which writes it
// has seen, as ranges of sequence numbers, and stores only the writes that are still live. A write that
// was seen but is no longer stored is dead for good. This is the causal context of an observed-remove
// set, and it is why a tombstone can be dropped at any time without resurrecting the deleted value.
package replica

import (
	"cmp"
	"container/heap"
	"iter"
	"math"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// removalDelay is how long a value stays readable after a peer has reported it dead. The write that
// replaced the value may still be on its way, and the key should not appear to be missing meanwhile.
const removalDelay = 2 * time.Second

// A Writer numbers its writes consecutively from 1. Each run of a peer has two writers: a durable
// writer, which has only an ID, and an ephemeral writer, whose writes last while Owner is a member.
type Writer struct {
	ID    uint64
	Owner peer.Name
	UID   peer.UID
}

// A Span is a range of one writer's sequence numbers.
type Span struct {
	Writer      Writer
	First, Last uint64
}

// Config configures a Replica. All fields are required.
type Config struct {
	// Self is the local ephemeral writer. The local durable writer has the same ID.
	Self Writer
	// Present reports whether the owner of an ephemeral writer is a member.
	Present func(Writer) bool
	// Changed is called whenever the visible state of a key changes.
	Changed func(key string, existed, exists bool)
}

// A Replica is one copy of a map. It is not safe for concurrent use.
type Replica struct {
	config     Config
	entries    map[string]*entry
	tombstones int
	buckets    [Buckets]map[Writer]*history
	ephemeral  map[Writer]*history // the remote ephemeral writers in buckets
	expiries   expiries
	clock      uint64 // the highest timestamp seen, as in a hybrid logical clock
}

// An entry is the winning write to a key.
type entry struct {
	key, value string
	history    *history
	seq, time  uint64
	expires    time.Time // zero if the entry is not in Replica.expiries
	index      int       // in Replica.expiries
	tombstone  bool
	dead       bool
}

func (e *entry) visible() bool { return e != nil && !e.tombstone }

// beats defines a total order of writes that is the same on all peers.
func (e *entry) beats(other *entry) bool {
	a, b := e.history.writer, other.history.writer
	return cmp.Or(
		cmp.Compare(e.time, other.time), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Owner, b.Owner),
		cmp.Compare(a.UID, b.UID), cmp.Compare(e.seq, other.seq),
	) > 0
}

// New returns an empty replica.
func New(c Config) *Replica {
	return &Replica{config: c, entries: map[string]*entry{}, ephemeral: map[Writer]*history{}}
}

// Get returns the value of a key.
func (r *Replica) Get(key string) (string, bool) {
	if e := r.entries[key]; e.visible() {
		return e.value, true
	}
	return "", false
}

// All yields the keys and values in no particular order.
func (r *Replica) All() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for key, e := range r.entries {
			if e.visible() && !yield(key, e.value) {
				return
			}
		}
	}
}

// Len returns the number of keys that have a value.
func (r *Replica) Len() int { return len(r.entries) - r.tombstones }

// Tombstones returns the number of deleted keys that are still remembered.
func (r *Replica) Tombstones() int { return r.tombstones }

// Writers returns the number of writers whose history is kept.
func (r *Replica) Writers() (n int) {
	for _, b := range r.buckets {
		n += len(b)
	}
	return n
}

// Complete reports whether the writes seen from w have no gaps.
func (r *Replica) Complete(w Writer) bool {
	h := r.lookup(w)
	return h != nil && len(h.seen) == 1 && h.seen[0].first == 1
}

func (r *Replica) isLocal(w Writer) bool { return w.ID == r.config.Self.ID }

func (r *Replica) lookup(w Writer) *history { return r.buckets[w.ID%Buckets][w] }

// history returns the history of w, and creates it if necessary.
func (r *Replica) history(w Writer) *history {
	h := r.lookup(w)
	if h != nil {
		return h
	}
	h = &history{writer: w}
	if r.buckets[w.ID%Buckets] == nil {
		r.buckets[w.ID%Buckets] = map[Writer]*history{}
	}
	r.buckets[w.ID%Buckets][w] = h
	if w.Owner != 0 && !r.isLocal(w) {
		r.ephemeral[w] = h
	}
	return h
}

// Write applies a local write and returns its identity. It assigns the sequence number, and raises the
// timestamp above all timestamps seen so far.
func (r *Replica) Write(rec Record, ephemeral bool, now time.Time) Span {
	w := r.config.Self
	if !ephemeral {
		w = Writer{ID: w.ID}
	}
	h := r.history(w)
	rec.First = 1
	if len(h.seen) > 0 {
		rec.First = h.seen[0].last + 1
	}
	rec.Time = max(rec.Time, min(r.clock, math.MaxUint64-1)+1)
	rec.TTL = min(rec.TTL, maxTTL)
	h.see(rec.First, rec.First)
	r.insert(h, &rec, now)
	return Span{w, rec.First, rec.First}
}

// Merge applies the sections of an update, and reports whether they contained anything new.
func (r *Replica) Merge(sections []Section, now time.Time) (changed bool) {
	for _, s := range sections {
		if r.isLocal(s.Writer) || s.Writer.Owner != 0 && !r.present(s.Writer) {
			continue
		}
		h := r.history(s.Writer)
		for i := range s.Records {
			if rec := &s.Records[i]; h.see(rec.First, rec.Last) {
				changed = true
				if rec.Kind != Dead {
					r.insert(h, rec, now)
				}
			}
		}
	}
	// Removals come last, because most of the entries have just been replaced anyway.
	for _, s := range sections {
		h := r.lookup(s.Writer)
		for _, rec := range s.Records {
			if h == nil || rec.Kind != Dead {
				continue
			}
			for e := range h.live(rec.First, rec.Last) {
				changed = true
				h.kill(e)
				r.expireBy(e, now.Add(removalDelay))
			}
		}
		if h != nil {
			h.compact()
		}
	}
	return changed
}

// present reports whether a remote ephemeral writer is running. An earlier run of the local peer is not.
func (r *Replica) present(w Writer) bool {
	return w.Owner != r.config.Self.Owner && r.config.Present(w)
}

// insert stores a write that was not seen before, unless the key has a later write.
func (r *Replica) insert(h *history, rec *Record, now time.Time) {
	r.clock = max(r.clock, rec.Time)
	e := &entry{key: rec.Key, value: rec.Value, history: h, seq: rec.First, time: rec.Time, tombstone: rec.Kind == Tombstone}
	old := r.entries[e.key]
	if old != nil && !e.beats(old) {
		return
	}
	existed := old.visible()
	if old != nil {
		r.unlink(old)
	}
	r.entries[e.key] = e
	h.add(e)
	if e.tombstone {
		r.tombstones++
	}
	if rec.TTL > 0 {
		r.expireBy(e, now.Add(rec.TTL))
	}
	if existed || e.visible() {
		r.config.Changed(e.key, existed, e.visible())
	}
}

// unlink removes an entry from everything except the entries map.
func (r *Replica) unlink(e *entry) {
	if e.tombstone {
		r.tombstones--
	}
	if !e.expires.IsZero() {
		heap.Remove(&r.expiries, e.index)
	}
	e.value = "" // the history refers to e until it is compacted
	e.history.kill(e)
	e.history.compact()
}

func (r *Replica) remove(e *entry) {
	r.unlink(e)
	delete(r.entries, e.key)
	if e.visible() {
		r.config.Changed(e.key, true, false)
	}
}

// expireBy makes an entry expire at the given time, unless it expires earlier.
func (r *Replica) expireBy(e *entry, at time.Time) {
	switch {
	case e.expires.IsZero():
		e.expires = at
		heap.Push(&r.expiries, e)
	case at.Before(e.expires):
		e.expires = at
		heap.Fix(&r.expiries, e.index)
	}
}

// Expire removes the values and tombstones that are due. It returns the time of the next expiry, or
// zero if no entry expires.
func (r *Replica) Expire(now time.Time) time.Time {
	for len(r.expiries) > 0 {
		e := r.expiries[0]
		if e.expires.After(now) {
			return e.expires
		}
		r.remove(e)
	}
	return time.Time{}
}

// DropAbsent removes the entries of ephemeral writers whose owners are no longer members. It also
// forgets that their writes were seen. Otherwise the writes would count as dead, and the end of a
// partition would delete them from their owner.
func (r *Replica) DropAbsent() {
	for w, h := range r.ephemeral {
		if r.present(w) {
			continue
		}
		var entries []*entry
		for e := range h.live(1, maxSeq) {
			entries = append(entries, e)
		}
		for _, e := range entries {
			r.remove(e)
		}
		delete(r.ephemeral, w)
		delete(r.buckets[w.ID%Buckets], w)
	}
}

// expiries is a heap of entries, ordered by expiry.
type expiries []*entry

func (x expiries) Len() int           { return len(x) }
func (x expiries) Less(i, j int) bool { return x[i].expires.Before(x[j].expires) }

func (x expiries) Swap(i, j int) {
	x[i], x[j] = x[j], x[i]
	x[i].index, x[j].index = i, j
}

func (x *expiries) Push(v any) {
	e := v.(*entry)
	e.index = len(*x)
	*x = append(*x, e)
}

func (x *expiries) Pop() any {
	last := len(*x) - 1
	e := (*x)[last]
	(*x)[last], *x = nil, (*x)[:last]
	return e
}
