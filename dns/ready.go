package dns

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
)

const (
	// learnTime is how long a new table waits for the other peers' entries before it reports that it is
	// ready. The wait is limited because those peers may be down.
	learnTime = 5 * time.Second
	// settleTime is how long a new table waits for the entries of members from which it has no entry. A peer
	// sends its table as soon as it connects, but a peer without names has nothing to send.
	settleTime = 100 * time.Millisecond
)

// startup tracks the progress of a table towards [Table.Ready].
type startup struct {
	loaded     atomic.Bool               // the file has been read, or has been found unusable
	savedPeers int                       // the size of the mesh in the previous run, or 0; constant once loaded is set
	joinedAll  atomic.Pointer[time.Time] // when the mesh was first seen with the expected size
	complete   atomic.Bool               // the table has been ready
}

// Ready reports whether the table has probably received the other peers' entries. It becomes true
// when a neighbour has sent its table and the origins of all its entries are known, and at the
// latest five seconds after [New]. A table without a bus is always ready.
//
// A neighbour may have restarted too, and then has an incomplete table. With [Config.Memory], Ready therefore
// also waits until the mesh is as large as in the previous run, and all saved entries have been confirmed or
// removed. If the file is not usable, it waits for as many peers as a [gossip.SizedBus] expects.
func (t *Table) Ready() bool {
	now := t.cfg.Now()
	if now.Sub(t.made) >= learnTime {
		return true
	}
	if t.networks.Load().isFetching() { // some names are still hidden; see DefaultNetwork
		return false
	}
	if t.startup.complete.Load() {
		return true
	}
	if !t.state.heard.Load() || t.pending.size() > 0 {
		return false
	}
	if t.file == nil {
		return true
	}
	if !t.heardFromAll(now) {
		return false
	}
	t.startup.complete.Store(true)
	return true
}

// heardFromAll reports whether all expected peers have joined, and their entries have arrived.
func (t *Table) heardFromAll(now time.Time) bool {
	s, members := &t.startup, t.cfg.Bus.Members()
	if !s.loaded.Load() || len(members) < s.expectedPeers(t.cfg.Bus) {
		return false
	}
	s.joinedAll.CompareAndSwap(nil, &now)
	settled := now.Sub(*s.joinedAll.Load()) >= settleTime
	t.mu.RLock()
	defer t.mu.RUnlock()
	silent := func(m gossip.Member) bool { return m.Name != t.self && t.recs.origins[m.Name] == nil }
	return t.recs.allRemembered == 0 && (settled || !slices.ContainsFunc(members, silent))
}

// expectedPeers returns the size that the mesh should reach. The file must have been loaded.
func (s *startup) expectedPeers(bus gossip.Bus) int {
	if sized, ok := bus.(gossip.SizedBus); ok && s.savedPeers == 0 {
		return sized.ExpectedPeers()
	}
	return s.savedPeers
}
