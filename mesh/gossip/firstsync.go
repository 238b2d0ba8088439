package gossip

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// freshPatience is how long a peer that has synchronized only with fresh peers waits for a better source.
const freshPatience = 3 * time.Second

// firstSync tracks the first synchronization of a Map or a State. A peer is fresh until that has ended.
// Peers that start together may meet each other before they meet a peer that has the data, so fresh
// sources count only if there seems to be no other source. It is safe for concurrent use.
type firstSync struct {
	done chan struct{}

	mu            sync.Mutex
	sources       map[peer.Name]bool // the fresh peers whose data has been merged
	since         time.Time          // when the first of them was added
	targetsUp     time.Time          // since when checkTargets has missed no target; otherwise zero
	ignoreTargets bool               // the program has called WaitSyncReachable
}

func newFirstSync() *firstSync {
	return &firstSync{done: make(chan struct{}), sources: map[peer.Name]bool{}}
}

// merged records that all data of a peer has been merged.
func (f *firstSync) merged(from peer.Name, fresh bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	switch {
	case !f.fresh():
	case !fresh:
		close(f.done)
	case len(f.sources) == 0:
		f.since = time.Now()
		fallthrough
	default:
		f.sources[from] = true
	}
}

// fresh reports whether the synchronization is still under way.
func (f *firstSync) fresh() bool { return !chans.IsClosed(f.done) }

// heard reports whether the data of any peer has been merged.
func (f *firstSync) heard() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !f.fresh() || len(f.sources) > 0
}

// settled reports whether the members have had time to send their data. A missing target can keep a peer
// fresh for ever, so whatever costs traffic must end when the peer has settled.
func (f *firstSync) settled() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !f.fresh() || f.outOfPatience()
}

// outOfPatience reports whether the wait for a better source is over. The caller holds mu.
func (f *firstSync) outOfPatience() bool {
	return len(f.sources) > 0 && time.Since(f.since) >= freshPatience
}

func (f *firstSync) freshSources() []peer.Name {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Keys(f.sources))
}

// doWithoutTargets lets the synchronization end while targets are missing.
func (f *firstSync) doWithoutTargets() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ignoreTargets = true
}

// missingTargets returns an error that names the targets for which the synchronization has to wait, or nil.
// It may block until the bus responds.
func (f *firstSync) missingTargets(channel fullChannel) error {
	f.mu.Lock()
	ignore := f.ignoreTargets
	f.mu.Unlock()

	if ignore {
		return nil
	}
	return channel.MissingTargets()
}

// checkTargets records whether a target is missing, if that matters. It may block until the bus responds.
func (f *firstSync) checkTargets(channel fullChannel) {
	if !f.fresh() || !f.heard() {
		return
	}
	missing := f.missingTargets(channel) != nil

	f.mu.Lock()
	defer f.mu.Unlock()

	if missing {
		f.targetsUp = time.Time{}
	} else if f.targetsUp.IsZero() {
		f.targetsUp = time.Now()
	}
}

// stalled reports whether only a missing target keeps the peer fresh. A source that misses no target needs its
// own freshPatience to end its synchronization, so the peer stalls only after twice that time.
func (f *firstSync) stalled() bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.missesTarget() && len(f.sources) > 0 && time.Since(f.since) >= 2*freshPatience
}

// missesTarget reports whether the synchronization is waiting for a target. The caller holds mu.
func (f *firstSync) missesTarget() bool {
	return !f.ignoreTargets && f.targetsUp.IsZero()
}

// acceptFreshSources ends the synchronization if no target is missing, and if either all other members have
// turned out to be fresh or patience has run out. Call checkTargets first, so that a target that is just
// connecting is among the members.
func (f *firstSync) acceptFreshSources(bus Bus) {
	members := bus.Members()
	self := bus.Self().Name

	f.mu.Lock()
	defer f.mu.Unlock()

	if f.missesTarget() || !f.fresh() || len(f.sources) == 0 {
		return
	}

	unheard := slices.ContainsFunc(members, func(m Member) bool { return m.Name != self && !f.sources[m.Name] })

	// A target that has just returned needs time to send its data.
	targetsHadTime := f.ignoreTargets || time.Since(f.targetsUp) >= freshPatience
	if !unheard || (f.outOfPatience() && targetsHadTime) {
		close(f.done)
	}
}
