package roster

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// fewVoters is the smallest number of voters that can lose any one of them.
	fewVoters = 3
	// maxGrace is the longest time for which an owner without a vote may be unreachable before it is
	// listed. It saves two ballots for each restart in a large cluster.
	maxGrace = time.Minute
)

// plan returns the roster that should follow the current roster. present selects the peers that may
// get a vote. The result has no voters if the protocol of release 0.6 must apply.
func (e *Elector) plan(in *Input, present func(peer.Name) bool) Roster {
	number := max(e.state.Generation.Number+1, uint64(max(in.Now.Unix(), 0)))
	next := Roster{Generation: Serial{number, in.Self}}
	owners := in.Ring.Owners()
	if !e.mayBeActive(in, owners) {
		return next
	}
	e.planAbsences(in, owners, &next)
	for _, p := range e.planVoters(in, present, &next) {
		v := Voter{Peer: p, Term: number}
		if old := e.state.voter(p); old != nil && !old.Resigned {
			v.Term = old.Term
		}
		next.Voters = append(next.Voters, v)
	}
	return next
}

// mayBeActive reports whether the next roster may have voters.
func (e *Elector) mayBeActive(in *Input, owners []peer.Name) bool {
	if e.Active() {
		// Without a majority of the address space, an empty roster would end all reclaims for good.
		return !e.hasLegacyOwner(in) || !in.OwnsMajority(in.Reachable)
	}
	return in.MayReclaim && !slices.ContainsFunc(owners, func(p peer.Name) bool {
		return e.Role(p) == Legacy || e.Role(p) == Reclaiming
	})
}

// planAbsences adds each unreachable owner to next, as absent or as reclaimed. A peer of an earlier
// release is never listed, because that would not stop it from renewing its lease.
func (e *Elector) planAbsences(in *Input, owners []peer.Name, next *Roster) {
	grace := min(in.Liveness.Settle(), maxGrace)
	for _, p := range owners {
		if in.Reachable(p) || e.Role(p) == Legacy || len(next.Absent)+len(next.Reclaimed) == MaxPeers {
			continue
		}
		var missed time.Duration // by this peer itself
		if since, absent := in.Liveness.AbsentSince(p); absent {
			missed = in.Now.Sub(since)
		}
		switch listed := e.listed(p); {
		case listed != nil && missed >= grace && e.isDue(in, listed):
			next.Reclaimed = append(next.Reclaimed, p)
		case listed != nil:
			next.Absent = append(next.Absent, *listed)
		case missed >= grace || e.state.voter(p) != nil:
			// The peer may have renewed its lease via other peers until now. Crediting at most an eighth
			// of the delay still leaves more than the lease.
			next.Absent = append(next.Absent, Absence{p, next.Generation.Number, min(missed, grace)})
		}
	}
}

// isDue reports whether this peer may reclaim an absent owner now.
func (e *Elector) isDue(in *Input, a *Absence) bool {
	if !in.MayReclaim || e.pause > 0 || a.Age < in.Liveness.OwnDelay() {
		return false
	}
	delay := in.Liveness.Delay(in.View)
	// Peers of release 0.6 that own a majority of the address space may be reclaiming on their own.
	legacy := func(p peer.Name) bool { return e.isLegacyOwner(in, p) }
	return delay > 0 && a.Age >= delay && in.Ring.CanReclaimInLaps(a.Peer) && !in.OwnsMajority(legacy)
}

// planVoters returns the voters of next, by seniority.
func (e *Elector) planVoters(in *Input, present func(peer.Name) bool, next *Roster) []peer.Name {
	var voters, substitutes []peer.Name
	for _, p := range in.Members.Names() {
		switch {
		case !present(p):
		case e.Role(p) == Candidate:
			voters = append(voters, p)
		case e.Role(p) == Substitute:
			substitutes = append(substitutes, p)
		}
	}
	if len(voters) > MaxVoters {
		// The sample must not depend on age or name, because hosts tend to be replaced in such orders.
		slices.SortFunc(voters, func(p, q peer.Name) int { return cmp.Compare(scramble(p), scramble(q)) })
		voters = voters[:MaxVoters]
	}
	former := e.state.seated()
	seats := min(len(former), fewVoters)
	if len(voters) == 0 {
		seats = fewVoters
	}
	if vacant := seats - len(voters); vacant > 0 {
		e.sortBySeniority(in, substitutes)
		voters = append(voters, substitutes[:min(vacant, len(substitutes))]...)
	}
	if len(voters) < fewVoters && len(former) > 0 {
		// Of two voters, only the senior is counted. That power should not pass to a short-lived host
		// while the most senior host merely reboots.
		if a := next.absence(former[0]); a != nil && a.Age < in.Liveness.Settle() {
			voters = append(voters, a.Peer)
		}
	}
	e.sortBySeniority(in, voters)
	return voters
}

// sortBySeniority puts first the peers that are most likely to stay.
func (e *Elector) sortBySeniority(in *Input, list []peer.Name) {
	key := func(p peer.Name) (substitute int, since uint64, joiner int) {
		if e.Role(p) == Substitute {
			substitute = 1
		}
		if _, seed := slices.BinarySearch(in.Ring.Seeds, p); !seed {
			joiner = 1
		}
		return substitute, cmp.Or(e.state.Members[p].Since, math.MaxUint64), joiner
	}
	slices.SortFunc(list, func(p, q peer.Name) int {
		pSubstitute, pSince, pJoiner := key(p)
		qSubstitute, qSince, qJoiner := key(q)
		return cmp.Or(cmp.Compare(pSubstitute, qSubstitute), cmp.Compare(pSince, qSince), cmp.Compare(pJoiner, qJoiner), cmp.Compare(p, q))
	})
}

// scramble is Fibonacci hashing, which spreads consecutive names evenly.
func scramble(p peer.Name) uint64 { return uint64(p) * 0x9e3779b97f4a7c15 }
