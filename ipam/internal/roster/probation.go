package roster

import (
	"maps"
	"math"
	"time"

	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/mesh/peer"
)

// This file tells permanent hosts from short-lived hosts. Each voter times the probations by its own clock, and
// records the outcome in [Member.Proven]. The voters thus plan the same council, even if one has just restarted.

// minProbation applies if the reclaim delay is so short that the settle time is mere seconds.
const minProbation = time.Minute

// A presence is a period in which we have seen a member without a long absence.
type presence struct {
	began time.Time
	last  time.Time // when the member was last reachable
}

// isProven reports whether p counts as a permanent host.
func (e *Elector) isProven(in *Input, p peer.Name) bool {
	return isSeed(in, p) || e.state.Members[p].Proven
}

// watchMembers updates e.seen.
func (e *Elector) watchMembers(in *Input) {
	maps.DeleteFunc(e.seen, func(p peer.Name, seen presence) bool {
		forgotten := e.Role(p) == Legacy
		longAbsent := in.Now.Sub(seen.last) > max(in.Liveness.Settle(), liveness.MaxPause)
		clockSetBack := seen.last.After(in.Now)

		return forgotten || longAbsent || clockSetBack
	})

	if e.seen == nil {
		e.seen = make(map[peer.Name]presence)
	}
	for p := range e.state.Members {
		if !in.Reachable(p) {
			continue
		}

		seen, known := e.seen[p]
		if !known {
			seen.began = in.Now
		}
		seen.last = in.Now
		e.seen[p] = seen
	}
}

// judgeProbations records the probations that have ended. A long absence begins a new probation, so that
// a host which is switched off each night does not count as permanent.
func (e *Elector) judgeProbations(in *Input, fx *Effects) {
	if !e.IsVoter(in.Self) {
		return
	}

	founded := uint64(math.MaxUint64)
	for p, m := range e.state.Members {
		if m.Leaf { // the first other host should relieve the leaves soon, however long they have been here
			continue
		}
		if e.IsVoter(p) || (m.Role == Candidate && in.Reachable(p)) {
			founded = min(founded, e.since(p))
		}
	}

	// By default this is six hours, which is longer than most repairs and shorter than a night.
	longAbsence := in.Liveness.OwnDelay() / 4

	for p, m := range e.state.Members {
		proven := m.Proven
		if in.Reachable(p) {
			proven = proven || (m.Role == Candidate && e.hasPassed(in, p, founded))
		} else if absence := e.listed(p); absence != nil && absence.Age >= longAbsence {
			proven = false
		}

		if proven != m.Proven {
			m.Proven = proven
			m.Version++
			e.putMember(p, m)
			fx.Announce = true
		}
	}
}

// hasPassed reports whether we have seen p for its whole probation. founded is the Unix time at which the
// most senior host has joined.
//
// The probation lasts as long as that host was there before p, up to the reclaim delay. A new cluster thus
// has its council within minutes, but workers that join an older cluster for a day never enlarge it.
func (e *Elector) hasPassed(in *Input, p peer.Name, founded uint64) bool {
	seen, known := e.seen[p]
	if !known {
		return false
	}

	longest := uint64(in.Liveness.OwnDelay().Seconds())
	lead := time.Duration(min(e.since(p)-founded, longest)) * time.Second

	return in.Now.Sub(seen.began) >= max(lead, in.Liveness.Settle(), minProbation)
}
