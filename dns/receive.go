package dns

import (
	"slices"
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// receiver is the [gossip.Receiver] of a Table. It is a type of its own, so that its methods are not public methods of Table.
type receiver struct{ t *Table }

var _ gossip.JoinReceiver = receiver{}

// OnUnicast ignores the message: there are none on this channel.
func (r receiver) OnUnicast(peer.Name, []byte) error { return nil }

// OnBroadcast forwards all valid entries of a message.
func (r receiver) OnBroadcast(_ peer.Name, msg []byte) (gossip.Data, error) {
	got, err := r.t.receive(msg, decode)
	return newDelta(got.at, got.kept), err
}

// OnGossip forwards the entries that were new.
func (r receiver) OnGossip(msg []byte) (gossip.Data, error) { return r.t.state.onGossip(msg) }

// OnPeerJoined merges the pending entries: those that arrived before the bus knew their peer. If a bus does not call it, they
// arrive again in a later round of anti-entropy.
func (r receiver) OnPeerJoined(name peer.Name) {
	r.t.noteLeft(name, false)
	if now := r.t.cfg.Now(); r.t.pending.due(name, now) {
		r.t.mergePending(now)
	}
}

// OnPeerGone drops the entries of a peer that has left, now or after the hold time.
func (r receiver) OnPeerGone(name peer.Name) {
	r.t.membership.Lock()
	defer r.t.membership.Unlock()
	if r.t.cfg.Hold <= 0 {
		r.t.dropOrigin(name)
		return
	}
	r.t.left[name] = r.t.cfg.Now().Add(r.t.cfg.Hold)
	r.t.noteLeft(name, true)
	chans.Wake(r.t.peerLeft)
}

// State returns the whole table, even if it is empty: peers of Weave Net 2.8 expect a message.
func (r receiver) State() gossip.Data { return r.t.state }

// batchSize is how many entries are changed without releasing the lock, so that lookups are not delayed.
const batchSize = 256

// received is the result of a message.
type received struct {
	at        int64   // the timestamp to forward it with: its own, or our time if the clocks differ too much
	kept      []Entry // the valid entries, corrected if necessary
	fresh     []Entry // those of kept that have changed the table
	corrected []Entry // those of kept that are entries of this peer and were wrong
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
	got := t.mergeAll(known, now.Unix())
	got.at = t.checkClock(at, now)
	t.counts.corrected.Add(uint64(len(got.corrected)))
	t.broadcast(got.corrected)
	return got, nil
}

// checkClock returns the timestamp with which a message may be forwarded.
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

// byOrigin splits entries by whether their origin is in the mesh, and keeps their order. It reuses their memory.
func (t *Table) byOrigin(entries []Entry) (known, unknown []Entry) {
	member := map[peer.Name]bool{} // the bus is asked once for each peer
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

// mergeAll merges entries. It reuses their memory for the result.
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

// mergeOne merges an entry. The caller holds mu.
func (t *Table) mergeOne(got *received, e Entry, now int64) {
	if e.Origin == t.self && !t.state.heard.Load() && t.recs.setSpelling(e) { // other peers have kept the spelling of our previous run
		t.changes.Add(1)
	}
	old, have := t.recs.get(e)
	if have && e.Origin != t.self && e.Live() && expired(old, now) { // no peer sends the tombstone any more: an origin that restarted has lost it
		t.recs.drop(t.recs.all[e.key()])
		have = false
	}
	if have {
		e.Hostname = old.Hostname
	}
	corrected := false
	if e.Origin == t.self {
		if !have && e.Live() && t.cfg.Keep != nil && !isAnnotation(e.key().name) && t.cfg.Keep(e.public()) {
			have = true // as if it were registered again
		} else if e, corrected = correct(e, old, have, now); corrected {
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
	if have && e == old { // true of nearly every entry in a complete table
		return
	}
	if e, changed := t.recs.merge(e); changed {
		got.fresh = append(got.fresh, e)
	}
}

// mayAdd reports whether a new entry is accepted.
func (t *Table) mayAdd(e Entry, now int64) bool {
	if expired(e, now) {
		return false
	}
	if len(t.recs.all) >= t.cfg.MaxEntries {
		t.counts.refused.Add(1)
		return false
	}
	return true
}

// correct returns what an entry of our own origin should be: our version of it, or a tombstone if we do not have it. It
// reports whether other peers need the correction.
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
