package roster

import (
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// maxGrace is the longest time for which an owner without a vote may be unreachable before it is
// listed. It saves two ballots for each restart.
const maxGrace = time.Minute

// plan returns the roster that should follow the current roster. present selects the peers that may
// get a vote. The result has no voters if the first roster cannot be decided yet.
func (e *Elector) plan(in *Input, present func(peer.Name) bool) Roster {
	number := e.nextNumber(in.Now)
	next := Roster{Generation: Serial{number, in.Self}}
	owners := in.Ring.Owners()
	if !e.Active() && (!in.MayReclaim || slices.ContainsFunc(owners, e.BlocksFirstRoster)) {
		return next
	}

	e.planAbsences(in, owners, &next)
	voters := e.planVoters(in, present, &next)
	e.sortBySeniority(in, voters)
	for _, p := range voters {
		v := Voter{Peer: p, Term: number}
		if old := e.state.voter(p); old != nil && !old.Resigned {
			v.Term = old.Term
		}
		next.Voters = append(next.Voters, v)
	}

	// A lone host may be a founder that has lost its store. Its new ring then has the seeds of its cluster's
	// ring, and the cluster's roster must replace this roster when they meet.
	if in.Lone {
		next.Generation.Number = e.state.Generation.Number + 1
	}
	return next
}

// BlocksFirstRoster reports whether the first roster must wait while p owns a range. Such an owner may renew its
// lease or reclaim ranges with a majority of the address space, which need not overlap a majority of the voters.
func (e *Elector) BlocksFirstRoster(p peer.Name) bool {
	return e.Role(p) == Legacy || e.Role(p) == Reclaiming
}

// planAbsences adds each unreachable owner to next, as absent or as reclaimed. A [Legacy] peer is
// never listed, because that would not stop it from using its ranges.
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
	return delay > 0 && a.Age >= delay && in.Ring.CanReclaim(a.Peer)
}

// nextNumber returns the Unix time, or a later number if our clock is behind the current generation.
func (e *Elector) nextNumber(now time.Time) uint64 {
	return max(e.state.Generation.Number+1, unixTime(now))
}

func unixTime(t time.Time) uint64 { return uint64(max(t.Unix(), 0)) }
