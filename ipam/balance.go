package ipam

import (
	"cmp"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxShare is the fraction of the universe that a host keeps in a cluster of three.
	maxShare = 3.0 / 8
	// maxOverShare is the multiple of an even share that a host keeps in a larger cluster, where several
	// hosts may fail within the reclaim delay.
	maxOverShare = 1.25
	// minGrant is the smallest fraction worth moving.
	minGrant = 1.0 / 128
	// minCut is the smallest part of an even share for which a range is divided.
	minCut = 1.0 / 8
)

// balance gives free addresses to the host with the smallest share if our share is too large.
// Otherwise this host's failure would take away most free addresses. That would affect every cluster of
// three, in which one host starts with half of the universe, and every host that has reclaimed the ranges of
// many peers. endangers is [spares.endangers].
func (tr *transfers) balance(now time.Time, endangers func(peer.Name, addr.Range) bool) {
	now = now.Round(0) // liveness uses the wall clock
	if tr.blocked(blocksDonation|holdDown|cutOff) != 0 || !tr.liveness.MajorityFor(tr.liveness.Settle(), now) || tr.liveness.Delay(tr.view()) == 0 {
		return
	}
	if tr.ownShare() <= min(maxShare, maxOverShare/float64(tr.members.Count())) {
		return // saves reading the whole ring at every tick
	}
	owned := tr.shares()
	hosts := slices.DeleteFunc(tr.ring.Owners(), func(p peer.Name) bool {
		// A leaf would take the addresses offline with it.
		return p == tr.self || !owned[p].isHost || !tr.members.Reachable(p) || tr.isLessReliable(p)
	})
	if len(hosts) < 2 || owned[tr.self].fraction <= min(maxShare, maxOverShare/float64(len(hosts)+1)) {
		return
	}
	to := slices.MinFunc(hosts, func(p, q peer.Name) int { return cmp.Compare(owned[p].fraction, owned[q].fraction) })

	withheld := tr.withhold() // the host would not know that they were freed recently
	grant, ok := tr.donation(to, tr.universe)
	grant = tr.grantable(to, tr.universe, grant) // the host may be new, and may not stay
	tr.putBack(withheld)

	most := (owned[tr.self].fraction - owned[to].fraction) / 2 // the host must not end up with more than we have
	for ; ok && tr.fraction(grant) >= minGrant; grant = tr.ring.Smaller(grant) {
		if tr.fraction(grant) > most || endangers(to, grant) {
			continue
		}
		next, err := tr.ring.Grant(tr.self, to, grant)
		if err != nil {
			return
		}
		if len(next.Tokens) == len(tr.ring.Tokens) || tr.fraction(grant) >= minCut/float64(len(hosts)+1) {
			tr.publishGrant(next)
		}
		return
	}
}
