package network

import (
	"context"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/inspect"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	historyTick = time.Minute
	// settleTime is how long all owners of addresses must be members before this peer assumes that
	// they know its removals. Peers notice the loss of a member up to four minutes apart.
	settleTime = 10 * time.Minute
)

// history bounds what this peer remembers about removed networks, and passes it on to new peers.
// A mistake here can let a removed network come back, but cannot delete a network.
type history struct {
	cluster    *cluster
	store      *store
	catalog    *catalog
	replicator *replicator
	ipam       inspect.Allocator

	// These fields are used only by tick.
	complete time.Duration // for how long isComplete has been true
	fetched  bool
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

	h.complete += historyTick
	if !h.isComplete(ring) {
		h.complete = 0
	}
	settled := h.complete >= settleTime

	h.store.update(func(s *state) bool {
		if !settled && len(s.Removed.all) <= maxRemovals {
			return false
		}
		return s.forgetRemovals(time.Now())
	})
	if settled {
		h.replicator.sweep()
	}
}

// isComplete reports whether all owners of addresses are members, and no member runs a release
// that keeps announcing old removals.
func (h *history) isComplete(ring inspect.Ring) bool {
	absent := func(r inspect.Range) bool { return !h.cluster.isMember(r.Peer) }
	return !h.cluster.mixed.Load() && !slices.ContainsFunc(ring.Ranges, absent)
}

// fetch copies the history of the other leaders, and reports whether one of them has responded.
// Without that, a cluster would forget its removals as fast as it replaces its hosts.
func (h *history) fetch(ctx context.Context) (fetched bool) {
	for _, name := range h.cluster.leaders() {
		if name == h.cluster.self() || h.cluster.isOlder(name) {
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
