package dns

import (
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// forwardsInterval is how often Config.Forwards is asked about the peers that have left.
	forwardsInterval = 500 * time.Millisecond
	// forwardsPatience is how long Config.Forwards must stay false before a hold ends. Dropping entries
	// cannot be undone until their peer returns, so a few lost probes must not cause it.
	forwardsPatience = 2 * time.Second
)

// An absence describes a peer that has left the mesh.
type absence struct {
	since time.Time // when it was last known to be a member
	until time.Time // when to drop its entries
}

// hold keeps the entries of a peer that is not a member. The caller must hold t.membership.
func (t *Table) hold(name peer.Name, a absence) {
	t.left[name] = a
	t.noteLeft(name, true)
	chans.Wake(t.peerLeft)
}

// endHolds drops the entries of the peers that left at least Config.Hold ago, and no longer forward
// packets. It returns how long to wait before calling it again.
func (t *Table) endHolds(now time.Time) (next time.Duration) {
	t.membership.Lock()
	defer t.membership.Unlock()
	next = expireInterval
	if t.cfg.Forwards != nil && len(t.left) > 0 {
		next = forwardsInterval
	}
	for name, a := range t.left {
		if a.until.Sub(now) < forwardsPatience && t.recs.forwards(name) {
			a.until = now.Add(forwardsPatience)
			t.left[name] = a
		}
		if rest := a.until.Sub(now); rest > 0 {
			next = min(next, rest)
			continue
		}
		delete(t.left, name)
		t.noteLeft(name, false)
		t.dropRemembered(name)
		t.dropOrigin(name)
	}
	return next
}

// noteLeft records whether a peer has left the mesh, so that lookups prefer other peers' addresses.
func (t *Table) noteLeft(name peer.Name, left bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.recs.left, name)
	if left {
		t.recs.left[name] = true
	}
	t.recs.touched(name) // the file has the time of the departure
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
