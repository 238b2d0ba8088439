package presence

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxAbsent is how many absent peers a Tracker remembers. Hosts are replaced for years, and most of
	// them never return. The peers that have been away longest are forgotten first.
	maxAbsent = 1024

	// pausePerMember paces the reviews. Building a member's table of paths takes a few microseconds, so
	// the reviews take a few percent of a CPU at most, however large and restless the cluster is.
	pausePerMember = 100 * time.Microsecond
	// A failover needs a few reviews in quick succession. While the evidence keeps changing, as in a cluster
	// that is starting, further reviews take the longer pause.
	reviewBurst             = 16
	sustainedPausePerMember = 5 * time.Millisecond
)

// Config connects a [Tracker] to the evidence. The functions must not block, send probes or call the Tracker.
// A nil function reports nothing.
type Config struct {
	Self     peer.Name                // the local peer
	Members  func() []peer.Name       // returns the peers in the mesh
	Evidence func(peer.Name) Evidence // returns the current observations of any peer
}

// A Tracker keeps the presence of all peers. It is safe for concurrent use, and never calls its readers,
// so they may hold their own locks.
//
// Readers need only Of, All and Changed. A mesh.Router calls Run and Notify for its Tracker, and an
// ipam.Allocator calls SetOwners.
//
// A nil Tracker is the [Source] without evidence: all peers are Present, and never change.
type Tracker struct {
	cfg     Config
	created time.Time
	wake    chan struct{} // the evidence may have changed

	mu      sync.RWMutex
	records map[peer.Name]record
	owners  map[string][]peer.Name // by pool; see SetOwners
	changed chan struct{}          // closed and replaced when a state changes
}

// NewTracker returns a Tracker that knows no peers. Call [Tracker.Run], and call [Tracker.Notify] after
// each change of the evidence. A program with a mesh.Router uses the router's Tracker instead.
func NewTracker(c Config) *Tracker {
	if c.Members == nil {
		c.Members = func() []peer.Name { return nil }
	}
	if c.Evidence == nil {
		c.Evidence = func(peer.Name) Evidence { return Evidence{} }
	}

	return &Tracker{
		cfg:     c,
		created: time.Now(),
		wake:    make(chan struct{}, 1),
		records: map[peer.Name]record{},
		owners:  map[string][]peer.Name{},
		changed: make(chan struct{}),
	}
}

// Of returns the presence of any peer, according to the current evidence. The local peer is always Present,
// and a peer about which nothing is known is Suspect.
func (t *Tracker) Of(name peer.Name) Presence {
	if t == nil {
		return Presence{State: Present}
	}
	if name == t.cfg.Self {
		return Presence{State: Present, Since: t.created, Leaf: t.cfg.Evidence(name).Leaf}
	}

	// Nearly all calls find no change, and concurrent DNS lookups should not wait for each other.
	t.mu.RLock()
	before, after := t.assess(name)
	t.mu.RUnlock()
	if after == before {
		return after.Presence
	}

	// The evidence is read again, so that an older reading cannot overwrite a newer reading.
	t.mu.Lock()
	defer t.mu.Unlock()
	before, after = t.assess(name)
	t.records[name] = after
	if after.State != before.State {
		close(t.changed)
		t.changed = make(chan struct{})
	}
	return after.Presence
}

// assess returns the stored record of a peer, and the record that should replace it. The caller holds mu.
func (t *Tracker) assess(name peer.Name) (before, after record) {
	before, known := t.records[name]
	if !known {
		before.Presence = unknown
	}

	now := time.Now()
	after = before.next(t.cfg.Evidence(name), now)
	if after.member && after.Since.IsZero() { // a new member that no path reaches yet
		after.Since = now
	}
	return before, after
}

// All returns the presence of the other members, and of the absent peers that the Tracker remembers.
func (t *Tracker) All() map[peer.Name]Presence {
	all := map[peer.Name]Presence{}
	for _, name := range t.known(t.cfg.Members()) {
		all[name] = t.Of(name)
	}
	return all
}

// known returns the peers that have a record or are among members, without the local peer.
func (t *Tracker) known(members []peer.Name) []peer.Name {
	t.mu.RLock()
	defer t.mu.RUnlock()

	names := slices.Collect(maps.Keys(t.records))
	for _, name := range members {
		if _, listed := t.records[name]; !listed && name != t.cfg.Self {
			names = append(names, name)
		}
	}
	return names
}

// Changed returns a channel that is closed when the state of any peer changes. Call it before you read
// the states, so that you cannot miss a change.
func (t *Tracker) Changed() <-chan struct{} {
	if t == nil {
		return nil
	}

	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.changed
}

// SetOwners reports which peers own address ranges in a pool, which may have any name. A peer that has lost
// its last range in all pools is Gone as soon as it is not a member. The list must be sorted, and the Tracker
// retains it.
func (t *Tracker) SetOwners(pool string, owners []peer.Name) {
	t.mu.Lock()
	defer t.mu.Unlock()

	previous := t.owners[pool]
	if slices.Equal(owners, previous) {
		return
	}
	t.owners[pool] = owners

	for _, name := range previous {
		if name != t.cfg.Self && !t.isOwner(name) {
			r, _ := t.assess(name) // the peer may have left before this run began
			r.dispossessed = time.Now()
			t.records[name] = r
		}
	}
	for _, name := range owners {
		if r := t.records[name]; !r.dispossessed.IsZero() {
			r.dispossessed = time.Time{}
			t.records[name] = r
		}
	}

	t.Notify()
}

// isOwner reports whether a peer owns a range in any pool. The caller holds mu.
func (t *Tracker) isOwner(name peer.Name) bool {
	for _, owners := range t.owners {
		if _, owns := slices.BinarySearch(owners, name); owns {
			return true
		}
	}
	return false
}

// Notify tells the Tracker that the evidence about any peer may have changed. It does not block.
func (t *Tracker) Notify() { chans.Wake(t.wake) }

// Run reviews all peers after each call of [Tracker.Notify], so that a change is dated correctly even if
// nobody reads the state. It does no work while the evidence stays the same, and returns when ctx is done.
func (t *Tracker) Run(ctx context.Context) {
	reviews := ratelimit.Limiter{Burst: reviewBurst}
	for {
		members := t.cfg.Members()
		for _, name := range t.known(members) {
			t.Of(name)
		}
		t.forgetOldest()

		size := time.Duration(len(members))
		reviews.Interval = size * sustainedPausePerMember
		reviews.Allow(time.Now())
		pause := max(size*pausePerMember, time.Until(reviews.Next(time.Now())))
		_ = backoff.Sleep(ctx, pause) // the select notices the end of ctx
		select {
		case <-t.wake:
		case <-ctx.Done():
			return
		}
	}
}

// forgetOldest limits the records of absent peers to maxAbsent.
func (t *Tracker) forgetOldest() {
	t.mu.Lock()
	defer t.mu.Unlock()

	var absent []peer.Name
	for name, r := range t.records {
		if r.isAbsent() {
			absent = append(absent, name)
		}
	}
	if len(absent) <= maxAbsent {
		return
	}

	newestFirst := func(a, b peer.Name) int { return t.records[b].Since.Compare(t.records[a].Since) }
	slices.SortFunc(absent, newestFirst)
	for _, name := range absent[maxAbsent:] {
		delete(t.records, name)
	}
}
