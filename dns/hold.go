package dns

import (
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// An absence describes a peer that has left the mesh.
type absence struct {
	since    time.Time // when it was last known to be a member
	until    time.Time // when to drop its entries, unless its host answers then
	answers  bool      // its host answered at the last check
	detached bool      // its daemon has been running during the absence
}

// observe returns the absence with the current presence of its peer. Dropping entries cannot be undone until
// their peer returns, so a host that stops answering gets the full hold time again.
func (a absence) observe(state presence.State, now time.Time, hold time.Duration) absence {
	if state == presence.Gone {
		return absence{since: a.since, until: now}
	}

	answered := a.answers
	a.answers = state.AnswersOutsideMesh()
	a.detached = a.detached || state == presence.Detached
	if answered && !a.answers && a.until.Before(now.Add(hold)) {
		a.until = now.Add(hold)
	}
	return a
}

// ages reports whether the peer's entries become less reliable with time. No workload gets an address without
// its daemon, so the entries of a host that only forwards do not age.
func (a absence) ages(state presence.State) bool {
	return a.detached || state != presence.Forwarding
}

// hold keeps the entries of a peer that is not a member. The caller must hold t.membership.
func (t *Table) hold(name peer.Name, a absence) {
	t.left[name] = a
	t.noteLeft(name, true)
	chans.Wake(t.peerLeft)
}

// withdraw removes this peer's entries when it leaves the mesh on purpose, and waits until the channel of s has
// sent them. The other peers cannot tell a departure from a restart, and would hold the entries. Config.OnChange
// is not called, because the program has not unregistered the names, and may want them in its next run.
func (t *Table) withdraw(s *state) {
	t.broadcast(t.markRemoved(Match{}, anyKey, t.cfg.Now().Unix()))

	if queued, ok := s.sender.(gossip.QueuedSender); ok {
		queued.Drain()
	}
}

// endHolds drops the entries of the peers whose hold time is up. It returns how long to wait before calling
// it again, and a channel that is closed if that becomes necessary sooner.
func (t *Table) endHolds(now time.Time) (next time.Duration, changed <-chan struct{}) {
	t.membership.Lock()
	defer t.membership.Unlock()
	if len(t.left) == 0 {
		return expireInterval, nil
	}

	next, changed = expireInterval, t.recs.presence.Changed()
	for name, a := range t.left {
		state := t.recs.presence.Of(name).State
		a = a.observe(state, now, t.cfg.Hold)
		if !a.answers && !now.Before(a.until) {
			t.endHold(name)
			continue
		}

		t.left[name] = a
		if !a.answers {
			next = min(next, a.until.Sub(now))
		}

		fresh := a.since.Add(max(t.cfg.Memory.MaxAge, t.cfg.Hold)).Sub(now)
		t.noteStale(name, fresh <= 0 && a.ages(state))
		if fresh > 0 {
			next = min(next, fresh)
		}
	}
	return next, changed
}

// endHold drops the held entries of a peer. The caller must hold t.membership.
func (t *Table) endHold(name peer.Name) {
	delete(t.left, name)
	t.dropRemembered(name)
	t.dropOrigin(name)
	t.noteLeft(name, false) // last, because stale entries must not count as fresh for a moment
}

// noteLeft records whether a peer has left the mesh, so that lookups prefer other peers' addresses.
func (t *Table) noteLeft(name peer.Name, left bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if left {
		t.recs.left[name] = true
	} else {
		delete(t.recs.left, name)
		t.recs.setStale(name, false)
	}
	t.recs.touched(name) // the file has the time of the departure
}

// noteStale records whether the entries of a peer are too old to grant access. It has no effect on a peer
// that has rejoined.
func (t *Table) noteStale(name peer.Name, stale bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recs.setStale(name, stale && t.recs.left[name])
}

// IsStale reports whether the entries of a peer are too old to grant access. Check it if you use
// [Table.EntriesOf] to decide who may connect.
//
// A host that the mesh has lost keeps its names while it answers, but cannot withdraw them. An address may
// meanwhile have passed to another workload, which must not inherit the rights of the name. The entries become
// stale when their peer has been out of the mesh for Config.Hold or Config.Memory.MaxAge, whichever is longer,
// unless its daemon has been down all that time. Whenever the result changes, the table passes the peer's names
// to Config.OnName.
func (t *Table) IsStale(origin peer.Name) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.recs.stale[origin]
}

// setStale updates r.stale, and reports the names of the origin if that changes.
func (r *records) setStale(origin peer.Name, stale bool) {
	if r.stale[origin] == stale {
		return
	}

	if stale {
		r.stale[origin] = true
	} else {
		delete(r.stale, origin)
	}
	for rec := range r.origins[origin] {
		if rec.Live() && !isAnnotation(rec.key.name) {
			r.changed(publicName(rec.key.name))
		}
	}
}

// dropOrigin drops the entries of a peer that has left. If the peer has rejoined in the meantime,
// its entries are kept, and the peer withdraws any stale entries itself. The caller must hold
// t.membership.
func (t *Table) dropOrigin(name peer.Name) {
	for t.dropSome(name) {
	}
}

// dropSome drops one batch of a peer's entries, and reports whether it dropped any.
func (t *Table) dropSome(origin peer.Name) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, back := t.cfg.Bus.Member(origin); back { // its current entries may already be in the table
		return false
	}
	if t.recs.dropOrigin(origin, batchSize) == 0 {
		return false
	}
	t.changes.Add(1)
	return true
}
