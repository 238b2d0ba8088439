package gossip

import (
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/gossip/internal/replica"
)

// An urgency determines whether the writes of a broadcast can reach a leaf late. The map's rule may be
// expensive, so it is applied only when the bus asks, which it does only before it sends to a leaf.
type urgency struct {
	once    sync.Once
	changes []MapWrite // until the rule has been applied
	routine atomic.Bool
}

// urgencyOf returns the urgency of writes that have not been applied yet, or nil if they are urgent
// whatever the rule says. The caller holds mu.
func (m *Map) urgencyOf(sections ...replica.Section) *urgency {
	// A map that has not synchronized cannot tell a new key from a replaced value.
	if m.config.CanWait == nil || !m.first.settled() {
		return nil
	}

	var changes []MapWrite
	for _, s := range sections {
		for _, r := range s.Records {
			change := MapWrite{Key: r.Key, Value: r.Value}
			change.Old, change.Replaces = m.replica.Get(r.Key)

			// If a pull has overtaken the broadcast, the value that the write has replaced is unknown.
			overtaken := change.Replaces && change.Old == change.Value
			if overtaken || r.Kind != replica.Value {
				return nil
			}
			changes = append(changes, change)
		}
	}
	return &urgency{changes: changes}
}

// canWait applies the rule of m to the writes, unless an earlier call has done so.
func (u *urgency) canWait(m *Map) bool {
	u.once.Do(func() {
		changes := u.changes
		u.changes = nil

		for _, c := range changes {
			if !m.config.CanWait(c) {
				return
			}
		}
		u.routine.Store(true)
	})
	return u.routine.Load()
}

// knownRoutine reports whether canWait has returned true. u may be nil.
func (u *urgency) knownRoutine() bool { return u != nil && u.routine.Load() }
