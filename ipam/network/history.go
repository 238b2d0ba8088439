package network

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	historyTick = time.Minute
	// settleTime is how long no peer must seem to need the older removals before they are forgotten.
	// Peers notice the loss of a member up to four minutes apart.
	settleTime = 10 * time.Minute
)

// history bounds what this peer remembers about removed networks, and passes it on to new peers.
// A mistake here can let a removed network come back, but cannot delete a network.
type history struct {
	cluster *cluster
	store   *store
	catalog *catalog
	ipam    ipam.Inspector

	// These fields are used only by tick.
	unneeded   time.Duration           // for how long needsOldRemovals has been false
	departures map[peer.Name]departure // of the absent owners of addresses; nil before the first tick
	fetched    bool
}

// A departure says when a peer was first found to be absent.
type departure struct {
	at          time.Time
	lastRemoval string // the ID of the latest removal at that time, or empty if it is unknown
}

// A historyResponse is the recent part of a peer's history. The fields are as in state.
type historyResponse struct {
	Removed   []string  `json:"removed,omitempty"`
	Forgotten int64     `json:"forgotten,omitempty"`
	Absences  []absence `json:"absences,omitempty"`
}

// tick is called every historyTick, once this peer has fetched the map.
func (h *history) tick(ctx context.Context) {
	if !h.fetched {
		h.fetched = h.fetch(ctx)
	}

	ring := h.ipam.Ring()
	h.noteAbsences(ring)
	earliest := h.noteDepartures(ring)

	h.unneeded += historyTick
	if h.needsOldRemovals() {
		h.unneeded = 0
	}
	settled := h.unneeded >= settleTime

	h.store.update(func(s *state) bool {
		if !settled && len(s.Removed.all) <= maxRemovals {
			return false
		}
		// A network that an absent peer has created in the meantime must not fall into doubt.
		return s.forgetRemovals(earliest.Add(-settleTime / 2))
	})
}

// noteDepartures updates h.departures, and returns the time of the earliest departure, or the
// present time if no owner is absent.
func (h *history) noteDepartures(ring ipam.Ring) (earliest time.Time) {
	now := departure{at: time.Now()}
	h.store.view(func(s *state) {
		// At the first tick, a peer may have been absent for any length of time.
		if recent := s.Removed.recent; len(recent) > 0 && h.departures != nil {
			now.lastRemoval = recent[len(recent)-1]
		}
	})

	earliest = now.at
	departures := map[peer.Name]departure{}
	for _, r := range ring.Ranges {
		if h.cluster.isMember(r.Peer) {
			continue
		}
		d := cmp.Or(h.departures[r.Peer], now)
		departures[r.Peer] = d
		if d.at.Before(earliest) {
			earliest = d.at
		}
	}

	h.departures = departures
	return earliest
}

// needsOldRemovals reports whether an absent owner of addresses may have missed more than the
// recent removals.
func (h *history) needsOldRemovals() (needed bool) {
	h.store.view(func(s *state) {
		// The other half covers the time that it takes to notice a departure.
		covered := latest(s.Removed.recent, keepRecent/2)
		for _, d := range h.departures {
			needed = needed || !slices.Contains(covered, d.lastRemoval)
		}
	})
	return needed
}

// fetch copies the history of the other leaders, and reports whether one of them has responded.
// Without that, a cluster would forget its removals as fast as it replaces its hosts.
func (h *history) fetch(ctx context.Context) (fetched bool) {
	for _, name := range h.cluster.leaders() {
		if name == h.cluster.self() {
			continue
		}

		var response historyResponse
		if h.cluster.call(ctx, name, "history", struct{}{}, &response) != nil {
			continue
		}
		h.store.update(func(s *state) bool {
			s.inherit(response)
			return true
		})
		fetched = true
	}
	return fetched
}

func (h *history) handleHistory(context.Context, peer.Name, struct{}) (response historyResponse, err error) {
	h.store.view(func(s *state) {
		for _, id := range latest(s.Removed.recent, keepRecent) {
			if s.isRemoved(id) {
				response.Removed = append(response.Removed, id)
			}
		}
		response.Forgotten = s.Forgotten
		response.Absences = slices.Clone(latest(s.Absences, maxVacated))
	})
	return response, nil
}

// inherit adds the history of another peer. That peer may have been restored from a backup, so its
// removals count as older than this peer's removals, and only fill the room that is left.
func (s *state) inherit(other historyResponse) {
	s.Forgotten = max(s.Forgotten, other.Forgotten)

	for _, id := range slices.Backward(other.Removed) {
		_, exists := s.Networks[id] // then the map is about to bring the removal
		if !exists && idPattern.MatchString(id) && len(s.Removed.all) < keepRecent {
			s.Removed.addOldest(id)
		}
	}

	for _, a := range latest(other.Absences, maxVacated) {
		for _, name := range a.Peers {
			s.addAbsence(a.Subnet, name)
		}
	}
}

// latest returns the last n elements of a list, or the whole list if it is shorter.
func latest[T any](list []T, n int) []T { return list[max(len(list)-n, 0):] }
