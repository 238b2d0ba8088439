package network

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/overweave/overweave/ipam"
)

// A peer cannot keep removals for ever, and yet a host that returns with a removed network must not bring
// it back. So the side of a partition that has the majority gives each network a serial number, and each peer
// stores a horizon: the serial number up to which it has known all networks. A network below the horizon that
// the peer does not have must have been removed. No step of that reasoning compares clocks.

const (
	horizonTick = time.Minute
	// settleTicks is how long a peer must reach a majority before it trusts that it has all networks. Peers
	// notice the loss of a member up to four minutes apart.
	settleTicks = 5
	// quietHours is how long a peer keeps all removals after it has last met release 0.6 or earlier. Those
	// releases drop serial numbers, so only a removal tells for sure that one of their networks is obsolete.
	quietHours = 7 * 24
)

// A serial orders the networks of a cluster. The zero value precedes all others.
type serial struct {
	// Series identifies the cluster, because the numbers of clusters that were founded separately cannot be
	// compared. It is the time of the first number, in Unix microseconds.
	Series int64 `json:"series"`
	Number int64 `json:"number"`
}

// maxNumber leaves room for increments, and keeps numbers exact in every JSON parser.
const maxNumber = 1 << 53

func (s serial) isValid() bool { return s.Series > 0 && s.Number > 0 && s.Number <= maxNumber }

// latest returns the later of two serials. When two clusters merge, the older series continues.
func (s serial) latest(t serial) serial {
	switch {
	case !t.isValid():
		return s
	case !s.isValid(), t.Series < s.Series, t.Series == s.Series && t.Number > s.Number:
		return t
	}
	return s
}

// next returns the serial for a new network. The clock only raises the number, which matters if all peers
// that knew the latest serial are away.
func (s serial) next(now time.Time) serial {
	if !s.isValid() {
		s.Series = max(now.UnixMicro(), 1)
	}
	return serial{s.Series, max(s.Number+1, now.Unix())}
}

// covers reports whether t belongs to the same series as s, and is not later.
func (s serial) covers(t serial) bool {
	return t.isValid() && t.Series == s.Series && t.Number <= s.Number
}

// progress is the part of the state that a new peer takes over from the map.
type progress struct {
	Latest serial `json:"latest,omitzero"`
	// Quiet counts the hours with a majority and without a member of release 0.6 or earlier, up to quietHours.
	Quiet int `json:"quiet"`
}

// horizon advances this peer's horizon, and forgets the removals that the horizon makes unnecessary.
type horizon struct {
	cluster *cluster
	store   *store
	catalog *catalog
	ipam    *ipam.Allocator

	// These fields are used only by tick.
	candidate   serial          // the latest serial at the previous step
	unnumbered  map[string]bool // the IDs of the networks that had no serial at the previous step
	legacyTicks int             // consecutive ticks with a member of an earlier release
	quietTicks  int             // since progress.Quiet has last changed

	mu            sync.Mutex
	majorityTicks int       // consecutive ticks with a majority
	lastTick      time.Time // by the wall clock
}

// tick is called every horizonTick, once this peer has fetched the map.
func (h *horizon) tick() {
	majority := h.ipam.Status().Majority
	h.countQuiet(majority)
	ticks := h.countMajority(majority)
	if ticks%settleTicks != 1 {
		return
	}
	if ticks > 1 {
		h.advance()
	}
	h.prepare()
}

// countMajority returns the number of consecutive ticks with a majority, including this tick.
func (h *horizon) countMajority(majority bool) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !majority || h.wasPaused() {
		h.majorityTicks = 0
	}
	if majority {
		h.majorityTicks++
	}
	h.lastTick = time.Now().Round(0)
	return h.majorityTicks
}

// wasPaused reports whether the process may have been suspended since the last tick. The monotonic clock can
// stand still during that time. The caller holds mu.
func (h *horizon) wasPaused() bool { return time.Since(h.lastTick).Abs() > 2*horizonTick }

// noteDeparture notices a loss of the majority between two ticks. It also covers a paused virtual machine whose
// clocks show no gap, because that machine loses its connections.
func (h *horizon) noteDeparture() {
	if !h.ipam.Status().Majority {
		h.countMajority(false)
	}
}

// isSettled reports whether this peer has reached a majority for so long that its networks are up to date.
func (h *horizon) isSettled() bool {
	h.mu.Lock()
	settled := h.majorityTicks > settleTicks && !h.wasPaused()
	h.mu.Unlock()
	return settled && h.ipam.Status().Majority
}

// countQuiet updates progress.Quiet. An earlier release resets it only at the second tick, so that the
// obsolete networks that the peer has brought are rejected first.
func (h *horizon) countQuiet(majority bool) {
	h.legacyTicks++
	if len(h.cluster.legacyMembers()) == 0 {
		h.legacyTicks = 0
	}
	if majority && h.legacyTicks == 0 {
		h.quietTicks++
	}
	h.store.update(func(s *state) bool {
		old := s.Progress.Quiet
		switch {
		case h.legacyTicks > 1:
			s.Progress.Quiet, h.quietTicks = 0, 0
		case h.quietTicks >= int(time.Hour/horizonTick):
			s.Progress.Quiet, h.quietTicks = min(old+1, quietHours), 0
		}
		return s.Progress.Quiet != old
	})
}

// prepare notes what the next step may rely on if the majority lasts until then.
func (h *horizon) prepare() {
	h.store.view(func(s *state) {
		h.candidate, h.unnumbered = s.Progress.Latest, s.unnumbered()
	})
	h.publish()
}

// advance is called when this peer has reached a majority ever since prepare.
func (h *horizon) advance() {
	h.store.update(func(s *state) bool { return s.advance(h.candidate, time.Now()) })
	if len(h.unnumbered) > 0 && h.cluster.leaders()[0] == h.cluster.self() {
		h.catalog.number(h.unnumbered)
	}
}

// rejects reports whether a network that this peer does not have must have been removed.
func (h *horizon) rejects(e entry) (rejected bool) {
	var quiet bool
	h.store.view(func(s *state) {
		rejected, quiet = s.Horizon.covers(e.Serial), s.isQuiet()
	})
	// If no earlier release has been a member for a week, the record of such a release is at least that old.
	return rejected || e.isLegacy() && quiet && h.isSettled()
}

// published returns the progress in the map, or zero.
func (h *horizon) published() (p progress) {
	value, _ := h.cluster.records.Get(progressKey)
	if json.Unmarshal(value, &p) != nil {
		return progress{}
	}
	return p.valid()
}

func (p progress) valid() progress {
	return progress{serial{}.latest(p.Latest), min(max(p.Quiet, 0), quietHours)}
}

// learn takes the latest serial from the map. A peer that has no progress of its own takes the quiet hours
// too, because otherwise a cluster of short-lived hosts would never forget a removal.
func (h *horizon) learn() {
	p := h.published()
	h.store.update(func(s *state) bool {
		old := s.Progress
		if s.isNew && p != (progress{}) {
			s.Progress.Quiet, s.isNew = max(old.Quiet, p.Quiet), false
		}
		s.Progress.Latest = old.Latest.latest(p.Latest)
		return s.Progress != old
	})
}

// publish writes this peer's progress to the map if the map is behind.
func (h *horizon) publish() {
	h.learn()
	var own progress
	h.store.view(func(s *state) { own = s.Progress })
	old := h.published()
	own.Quiet = max(own.Quiet, old.Quiet)
	if len(h.cluster.legacyMembers()) > 0 {
		own.Quiet = 0
	}
	if own != old {
		h.cluster.set(progressKey, own)
	}
}

// republish writes the progress again if its writer has left.
func (h *horizon) republish() {
	if h.published() == (progress{}) {
		h.publish()
	}
}
