package dns

import (
	"context"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// receiver is the [gossip.Receiver] of a Table. It is a separate type to keep its methods out of
// the public API of Table.
type receiver struct{ t *Table }

var (
	_ gossip.JoinReceiver  = receiver{}
	_ gossip.LeaveReceiver = receiver{}
)

// OnUnicast handles the requests for this peer's entries, and the responses to such requests.
func (r receiver) OnUnicast(from peer.Name, msg []byte) error { return r.t.onUnicast(from, msg) }

// OnBroadcast merges a message, and forwards all accepted entries, even if they were already known.
func (r receiver) OnBroadcast(_ peer.Name, msg []byte) (gossip.Data, error) {
	got, err := r.t.receive(msg, decode)
	return r.t.newUpdate(got.at, got.kept), err
}

// OnGossip merges a message, and forwards only the entries that changed the table.
func (r receiver) OnGossip(msg []byte) (gossip.Data, error) { return r.t.state.onGossip(msg) }

// OnPeerJoined merges the entries that arrived before the bus knew their origin. A bus need not
// call this method; in that case a later round of anti-entropy delivers the entries again.
func (r receiver) OnPeerJoined(name peer.Name) {
	r.t.noteLeft(name, false)
	if now := r.t.cfg.Now(); r.t.pending.due(name, now) {
		r.t.mergePending(now)
	}
}

// OnPeerGone drops the entries of a peer that has left, now or after the hold time. A detached peer keeps
// its entries even without a hold time.
func (r receiver) OnPeerGone(name peer.Name) {
	r.t.membership.Lock()
	defer r.t.membership.Unlock()

	// Without Run, nothing would end the hold.
	wantsHold := r.t.cfg.Hold > 0 || r.t.recs.presence.Of(name).State == presence.Detached
	if !wantsHold || r.t.run.Check() != nil {
		r.t.dropOrigin(name)
		return
	}
	now := r.t.cfg.Now()
	r.t.hold(name, absence{since: now, until: now.Add(r.t.cfg.Hold)})
}

// OnLeave implements [gossip.LeaveReceiver].
func (r receiver) OnLeave(context.Context) error {
	r.t.withdraw(r.t.state)
	return nil
}

// State returns the whole table, even if it is empty: peers of Weave Net 2.8 expect a message.
func (r receiver) State() gossip.Data { return r.t.state }

// batchSize is the number of entries that are merged or dropped before Table.mu is released, so
// that a large update does not stall lookups.
const batchSize = 256

// received is the result of merging a message.
type received struct {
	at        int64   // the timestamp for forwarding; see checkClock
	kept      []Entry // the accepted entries, after corrections
	fresh     []Entry // the accepted entries that changed the table
	corrected []Entry // the corrections of this peer's own entries, to be broadcast
}

// decoder is the type of decode and decode6.
type decoder func(msg []byte, now int64) (at int64, entries []Entry, bad int, err error)

func (t *Table) receive(msg []byte, decode decoder) (received, error) {
	now := t.cfg.Now()
	at, entries, bad, err := decode(msg, now.Unix())
	if err != nil {
		t.counts.malformed.Add(1)
		return received{}, err
	}
	t.counts.bad.Add(uint64(bad))
	known, unknown := t.byOrigin(entries)
	t.counts.unknown.Add(uint64(t.pending.add(unknown, now)))
	t.reviseRemembered(unknown)
	got := t.mergeAll(known, now.Unix())
	got.at = t.checkClock(at, now)
	t.counts.corrected.Add(uint64(len(got.corrected)))
	t.broadcast(got.corrected)
	return got, nil
}

// checkClock returns the timestamp with which to forward a message. That is the original timestamp,
// unless it is off by more than MaxSkew. Weave Net 2.8 would close the connection on such a
// message, so it gets the local time instead.
func (t *Table) checkClock(at int64, now time.Time) int64 {
	limit, ours := int64(MaxSkew/time.Second), now.Unix()
	if at >= ours-limit && at <= ours+limit {
		return at
	}
	if t.counts.skewed.Add(1) == 1 { // log once; Status has the count
		t.cfg.Log.Warn("peer clock is out of sync", "peer_time", at, "local_time", ours, "limit", MaxSkew)
	}
	return ours
}

// byOrigin splits entries by whether their origin is a member of the mesh, preserving their order.
// The result known reuses the memory of entries.
func (t *Table) byOrigin(entries []Entry) (known, unknown []Entry) {
	member := map[peer.Name]bool{} // caches isMember, so that the bus is queried once per origin
	known = entries[:0]
	for _, e := range entries {
		ok, asked := member[e.Origin]
		if !asked {
			ok = t.isMember(e.Origin)
			member[e.Origin] = ok
		}
		if ok {
			known = append(known, e)
		} else {
			unknown = append(unknown, e)
		}
	}
	return known, unknown
}

// isMember reports whether a peer is in the mesh.
func (t *Table) isMember(name peer.Name) bool {
	if name == t.self {
		return true
	}
	_, ok := t.cfg.Bus.Member(name)
	return ok
}

// mergeAll merges entries into the table. The result reuses the memory of entries.
func (t *Table) mergeAll(entries []Entry, now int64) (got received) {
	got.kept = entries[:0]
	for batch := range slices.Chunk(entries, batchSize) {
		t.mergeBatch(&got, batch, now)
	}
	return got
}

func (t *Table) mergeBatch(got *received, batch []Entry, now int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := len(got.fresh)
	for _, e := range batch {
		t.mergeOne(got, e, now)
	}
	if len(got.fresh) > before {
		t.changes.Add(1)
	}
}

// mergeOne merges one entry and records the outcome in got. The caller must hold t.mu.
func (t *Table) mergeOne(got *received, e Entry, now int64) {
	// After a restart, other peers may know a name of this peer in a different case. Adopt their
	// spelling, because two spellings of one entry can crash Weave Net 2.8.
	if e.Origin == t.self && !t.state.heard.Load() && t.recs.setSpelling(e) {
		t.changes.Add(1)
	}
	old, have := t.recs.get(e)
	// Expired tombstones are not gossiped, so a restarted origin cannot learn their versions and
	// starts again at 0. An expired tombstone that is still stored must not block that entry.
	if have && e.Origin != t.self && e.Live() && expired(old, now) {
		t.recs.drop(t.recs.all[e.key()])
		have = false
	}
	if have {
		e.Hostname = old.Hostname
	}
	corrected := false
	if e.Origin == t.self {
		if !have && e.Live() && t.cfg.Keep != nil && !isAnnotation(e.key().name) && t.cfg.Keep(e.public()) {
			have = true // adopt the entry as if it had been registered again
		} else {
			e, corrected = correct(e, old, have, now)
		}
		if corrected {
			got.corrected = append(got.corrected, e)
		}
	}
	if !have && !t.mayAdd(e, now) {
		if corrected { // other peers need the correction, even if the table is full
			got.kept = append(got.kept, e)
		}
		return
	}
	got.kept = append(got.kept, e)
	if have && e == old { // the common case when a neighbour sends its whole table
		return
	}
	if e, changed := t.recs.merge(e); changed {
		got.fresh = append(got.fresh, e)
	}
}

// mayAdd reports whether an entry with a new key may be added to the table.
func (t *Table) mayAdd(e Entry, now int64) bool {
	if expired(e, now) {
		return false
	}
	if len(t.recs.all)-t.recs.allRemembered >= t.cfg.MaxEntries {
		t.counts.refused.Add(1)
		return false
	}
	return true
}

// correct checks a received entry that names this peer as its origin. If have is set, ours is the
// stored entry with the same key. The origin is the authority on its entries, so e needs a
// correction in two cases:
//
//   - e has a higher version than ours, or the same version and a different tombstone. The
//     correction is ours, with a version above e's.
//   - e is live, but this peer does not have it, usually because of a restart. The correction is
//     a tombstone.
//
// correct returns the correction and true, or else e and false.
func correct(e, ours Entry, have bool, now int64) (Entry, bool) {
	switch {
	case have && (e.Version > ours.Version || e.Version == ours.Version && e.Tombstone != ours.Tombstone):
		ours.Version = e.Version + 1
		return ours, true
	case !have && e.Live():
		e.Tombstone, e.Version = now, e.Version+1
		return e, true
	}
	return e, false
}
