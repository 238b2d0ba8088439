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
	"iter"
	"math"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// A Writer numbers its writes consecutively from 1. Each run of a peer has two writers: a durable
// writer, which has only an ID, and an ephemeral writer, whose writes last while Owner is a member.
// Defaults have writers that all peers share; see default.go.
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

// Config configures a Replica. All fields but Missed are required.
type Config struct {
	// Self is the local ephemeral writer. The local durable writer has the same ID.
	Self Writer
	// Present reports whether the owner of an ephemeral writer is a member.
	Present func(Writer) bool
	// Clock returns the wall-clock time in microseconds since 1970.
	Clock func() uint64
	// Changed is called whenever the visible state of a key changes.
	Changed func(key string, existed, exists bool)
	// Missed is called with the number of writes that were already dead when the replica first heard of them.
	Missed func(writes uint64)
}

// A Replica is one copy of a map. It is not safe for concurrent use.
type Replica struct {
	config     Config
	entries    table
	values     int
	tombstones int
	buckets    [Buckets]map[Writer]*history
	digest     Digest
	ephemeral  map[Writer]*history // the remote ephemeral writers in buckets
	owners     map[peer.Name]int   // the number of writers in ephemeral, by owner
	departed   map[peer.Name]departure
	expiries   expiries
	expired    uint64 // see Expired
	visible    index
	holding    bool      // see Hold
	origin     time.Time // of entry.stored; the time of the first insertion

	// These buffers hold the records of the last message, so that a long fetch makes little garbage.
	answered, decoded []Record
}

// An entry is the winning write to a key.
type entry struct {
	key, value string
	history    *history
	seq, time  uint64
	expires    time.Time     // zero if the entry is not in Replica.expiries
	index      int           // in Replica.expiries
	stored     time.Duration // when the entry was inserted, relative to Replica.origin
	position   uint32        // in history.log, while history.sums covers the entry
	tombstone  bool
	dead       bool
	removed    bool // only the timestamp is kept; see timestampMemory
}

func (e *entry) visible() bool { return e != nil && !e.tombstone && !e.removed }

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
	return &Replica{
		config: c, entries: newTable(), ephemeral: map[Writer]*history{}, departed: map[peer.Name]departure{},
		owners: map[peer.Name]int{}, visible: newIndex(),
	}
}

// FreeBuffers releases the memory that Answer and Decode reuse.
func (r *Replica) FreeBuffers() { r.answered, r.decoded = nil, nil }

// Get returns the value of a key.
func (r *Replica) Get(key string) (string, bool) {
	if e := r.entries.get(key); e.visible() {
		return e.value, true
	}
	return "", false
}

// Expiry returns when the value of a key expires. It returns zero if the key has no value, or if the value
// does not expire.
func (r *Replica) Expiry(key string) time.Time {
	if e := r.entries.get(key); e.visible() {
		return e.expires
	}
	return time.Time{}
}

// Prefix takes a snapshot in constant time, and returns an iterator over its keys that start with
// prefix, in order. The iterator may be used concurrently with the Replica.
func (r *Replica) Prefix(prefix string) iter.Seq2[string, string] { return r.visible.prefix(prefix) }

// SetFetching announces whether many more pages are about to be merged, which makes merging them faster.
func (r *Replica) SetFetching(fetching bool) { r.visible.setBatching(fetching) }

// Len returns the number of keys that have a value.
func (r *Replica) Len() int { return r.values }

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
	h = &history{writer: w, digest: &r.digest[w.ID%Buckets]}
	if r.buckets[w.ID%Buckets] == nil {
		r.buckets[w.ID%Buckets] = map[Writer]*history{}
	}
	r.buckets[w.ID%Buckets][w] = h
	if w.Owner != 0 && !r.isLocal(w) {
		r.ephemeral[w] = h
		r.owners[w.Owner]++
	}
	return h
}

// Hold keeps local writes out of all updates until Release is called. A replica that has just started
// does not know the timestamps that its writes have to exceed. As long as no other peer has seen a
// write, its timestamp can still be raised.
func (r *Replica) Hold() { r.holding = true }

// Holding reports whether local writes are being held.
func (r *Replica) Holding() bool { return r.holding }

// Release ends Hold, and returns the writes that were held.
func (r *Replica) Release() (spans []Span) {
	for w, h := range r.buckets[r.config.Self.ID%Buckets] {
		if r.holds(w) {
			spans = append(spans, Span{w, 1, h.seen[0].last})
		}
	}
	r.holding = false
	return spans
}

func (r *Replica) holds(w Writer) bool { return r.holding && r.isLocal(w) }

// ageDivisor slows down the clock of a key whose timestamp is in the future. A write adds the age of the
// replaced entry to that entry's timestamp, so that the later of two concurrent writes still wins. Adding
// only a fraction of the age lets the real time catch up.
const ageDivisor = 16

// Write applies a local write and returns its identity. It assigns the sequence number and the
// timestamp. Only the previous write to the same key can raise the timestamp above the local clock, so
// that a wrong clock has no effect on other keys.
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
	rec.Time = r.config.Clock()
	if old := r.entries.get(rec.Key); old != nil {
		age := max(now.Sub(r.origin)-old.stored, 0)
		rec.Time = max(rec.Time, after(old.time+min(uint64(age.Microseconds())/ageDivisor, math.MaxUint64-old.time)))
	}
	rec.TTL = min(rec.TTL, maxTTL)
	h.see(rec.First, rec.First)
	r.insert(h, &rec, now)
	return Span{w, rec.First, rec.First}
}

func after(timestamp uint64) uint64 { return min(timestamp, math.MaxUint64-1) + 1 }

// Merge applies the sections of an update. It reports whether they contained anything new, and whether
// it skipped the section of an ephemeral writer whose owner is not known to be a member.
func (r *Replica) Merge(sections []Section, now time.Time) (changed, skipped bool) {
	// Removals come first, so that insert knows which of the existing entries are dead.
	for _, s := range sections {
		if h := r.lookup(s.Writer); h != nil && r.killRanges(h, s.Records, now) {
			changed = true
		}
	}
	for _, s := range sections {
		ephemeral := s.Writer.Owner != 0
		if r.isLocal(s.Writer) || ephemeral && !r.present(s.Writer) {
			skipped = skipped || ephemeral && s.Writer.Owner != r.config.Self.Owner
			continue
		}
		h, dead := r.history(s.Writer), r.deadAtDeparture(s.Writer)
		for i := range s.Records {
			rec := &s.Records[i]
			unseen := h.see(rec.First, rec.Last)
			if unseen == 0 {
				continue
			}

			changed = true
			if rec.Kind != Dead && !dead.contains(rec.First, rec.Last) {
				r.insert(h, rec, now)
			} else if r.config.Missed != nil {
				r.config.Missed(unseen)
			}
		}
	}
	return changed, skipped
}

// present reports whether a remote ephemeral writer is running. An earlier run of the local peer is not, but
// an earlier replica of the current run is: the other peers keep its writes.
func (r *Replica) present(w Writer) bool {
	if self := r.config.Self; w.Owner == self.Owner {
		return w.UID != 0 && w.UID == self.UID
	}
	return r.config.Present(w)
}

// insert stores a write that was not seen before, unless the key has a later write.
func (r *Replica) insert(h *history, rec *Record, now time.Time) {
	e := &entry{key: rec.Key, value: rec.Value, history: h, seq: rec.First, time: rec.Time, tombstone: rec.Kind == Tombstone}
	if r.origin.IsZero() {
		r.origin = now
	}
	e.stored = now.Sub(r.origin)
	old := r.entries.get(e.key)
	if old != nil && !old.removed && r.holds(old.history.writer) && !r.isLocal(h.writer) && r.inFuture(e) {
		old.time = max(old.time, after(e.time)) // e cannot really be later than the held write
	}
	if old != nil && !r.replaces(e, old) {
		return
	}
	existed := old.visible()
	if old != nil {
		r.unlink(old)
	}
	r.entries.put(e)
	h.add(e)
	if e.tombstone {
		r.tombstones++
	} else {
		r.values++
		r.visible.set(e.key, e.value)
	}
	if existed && e.tombstone {
		r.visible.delete(e.key)
	}
	if rec.TTL > 0 {
		r.expireBy(e, now.Add(rec.TTL))
	}
	if existed || e.visible() {
		r.config.Changed(e.key, existed, e.visible())
	}
}

// replaces reports whether e takes the place of old. A dead write with a timestamp in the future always
// loses, because otherwise both writes would disappear.
func (r *Replica) replaces(e, old *entry) bool {
	// The timestamp of a dead or removed write must stay, so that the next real write exceeds it.
	if e.isDefault() && !old.isDefault() {
		return false
	}

	return old.removed || e.beats(old) || old.dead && r.inFuture(old)
}

func (r *Replica) inFuture(e *entry) bool { return e.time > r.config.Clock() }
