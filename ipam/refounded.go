package ipam

import (
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
)

// A host that founds a trial, is wiped and then founds the real cluster usually keeps its name, so both rings
// have the same seeds. They would be merged token by token, and the absent hosts of the trial would take ranges
// from the running hosts. The roster tells the rings apart, because it records when the founders have joined.

// compareFounders handles a ring that has our seeds, but was created separately. It leaves our ring if that is
// the earlier ring, and reports whether the received ring is the earlier ring and must be ignored. theirRoster
// came with that ring, and may be nil.
func (m *merging) compareFounders(theirs conflict.Offer, theirRoster *roster.State, now time.Time) (ignore bool) {
	ours := conflict.Offer{Ring: m.ring, From: m.self, Standing: m.standing()}
	if m.released || theirs.Ring == nil || theirs.Standing.Tentative == ours.Standing.Tentative {
		return false
	}

	if ours.Standing.Tentative {
		if isFoundedLater(theirs.Ring, theirRoster, ours) {
			m.leaveRing(theirs, now)
		}
		return false
	}

	ignore = isFoundedLater(m.ring, m.rosterState(), theirs)
	if ignore {
		m.out.update(theirs.From)
	}
	return ignore
}

// isFoundedLater reports whether a running cluster with the ring r was founded after the host of a stored ring
// last had contact with its own cluster.
func isFoundedLater(r *ring.Ring, cluster *roster.State, stored conflict.Offer) bool {
	// A host that has just restarted with its workloads more likely belongs to the real cluster, in which the
	// founder and another host were reinstalled.
	if !stored.Standing.Dormant() || stored.Standing.Stored < 0 {
		return false
	}

	if cluster == nil || len(r.Seeds) == 0 {
		return false
	}
	for _, seed := range r.Seeds {
		if cluster.Members[seed].Since <= uint64(stored.Standing.Stored) {
			return false
		}
	}

	// A reinstalled founder that is still on its own must get its cluster's ring back.
	if r.Check() != nil || conflict.Private(r) || r.HasOwner(stored.From) {
		return false
	}

	// A host that was removed soon after the founding has an earlier version of r, which changes nothing.
	merged, err := r.Merge(stored.Ring, 0, func(addr.Range) bool { return false })
	return err == nil && merged.Ring != r
}
