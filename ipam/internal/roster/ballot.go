package roster

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// responseTicks is how long a proposer waits for all peers that it has asked, before it continues with
	// a majority. It repeats its message in between, so one lost message does not cost a peer its vote.
	responseTicks = 2
	// patienceTicks is how long a peer lets the ballot of another proposer run.
	patienceTicks = responseTicks + 2
)

// An attempt is the local peer's ballot.
type attempt struct {
	asked     map[peer.Name]bool // the peers whose promises we wait for
	responded map[peer.Name]bool // in the current phase
	ticks     int
}

// isOurTurn reports whether a ballot is needed, and the more senior voters have had time to begin one.
func (e *Elector) isOurTurn(in *Input) bool {
	proposers := slices.Clone(in.Voters)
	if len(proposers) == 0 {
		proposers = append(proposers, in.Members.Names()...)
	}
	proposers = slices.DeleteFunc(proposers, func(p peer.Name) bool { return !in.Reachable(p) || e.Role(p) == Legacy })
	rank := slices.Index(proposers, in.Self)
	if rank < 0 || !in.Majority(in.Reachable) || !e.needsBallot(in) {
		e.waited = 0
		return false
	}
	e.waited++
	return e.waited > rank
}

// inquire exchanges states with the voters if a ballot stays open, because this peer may have missed the
// decision. A peer without a vote begins no ballot of its own: a voter that has lost its store asks only the
// other voters what it had promised.
func (e *Elector) inquire(in *Input, fx *Effects) {
	if !e.Busy() || !in.ReachesMajority() {
		return
	}

	e.waited++
	if e.waited <= 0 {
		return
	}

	e.waited = -patienceTicks
	fx.Ask = slices.DeleteFunc(slices.Clone(in.Voters), func(p peer.Name) bool { return !in.Reachable(p) })
	fx.Send = append(fx.Send, fx.Ask...)
}

func (e *Elector) needsBallot(in *Input) bool {
	if e.Busy() {
		return true
	}
	next := e.plan(in, in.Reachable)
	return e.state.differs(&next)
}

// begin starts a ballot. Before a reclaim it asks all peers, because their responses contain their rings,
// and so reveal the ranges that the absent owners had already given away.
func (e *Elector) begin(in *Input, fx *Effects) {
	e.state.Promised = Ballot{Number: e.state.Promised.Number + 1, Peer: in.Self}
	e.attempt = &attempt{asked: make(map[peer.Name]bool), responded: map[peer.Name]bool{in.Self: true}}
	fx.Announce = true
	next := e.plan(in, in.Reachable)
	for _, p := range in.Members.Names() {
		hasSay := len(next.Reclaimed) > 0 || len(in.Voters) == 0 || slices.Contains(in.Voters, p)
		if next.voter(p) != nil || hasSay && e.Role(p) > Unavailable {
			e.attempt.asked[p] = true
		}
	}
	e.send(in, fx)
	e.proceed(in, fx)
}

// retry repeats our message to the peers that have not responded.
func (e *Elector) retry(in *Input, fx *Effects) {
	e.attempt.ticks++
	e.proceed(in, fx)
	if e.attempt != nil {
		e.send(in, fx)
	}
}

// send sends our state to the peers whose response to the current phase is missing.
func (e *Elector) send(in *Input, fx *Effects) {
	recipients := in.Voters
	if len(recipients) == 0 {
		recipients = in.Ring.Owners()
	}
	if !e.hasProposed() {
		recipients = slices.Concat(recipients, slices.Sorted(maps.Keys(e.attempt.asked)))
	}
	for _, p := range recipients {
		if !e.attempt.responded[p] && in.Reachable(p) && e.Role(p) != Legacy {
			fx.Send = append(fx.Send, p)
		}
	}
}

// hasProposed reports whether our ballot has a value.
func (e *Elector) hasProposed() bool { return e.state.Accepted == e.state.Promised }

// mergeBallots merges the ballots of a state of our generation. Adopting the value of a ballot that is
// lower than our promise is not a vote for that value, because a proposer counts only the states
// that have promised its own ballot.
func (e *Elector) mergeBallots(in *Input, from peer.Name, s *State, fx *Effects) {
	if e.state.Promised.Compare(s.Promised) < 0 {
		e.state.Promised = s.Promised
		e.attempt = nil
		e.waited = -patienceTicks
		fx.Announce = true
	}
	if e.state.Accepted.Compare(s.Accepted) < 0 {
		e.state.Accepted, e.state.Value = s.Accepted, s.Value
		fx.Announce = true
	}
	if e.attempt == nil || s.Promised != e.state.Promised {
		return
	}
	if !e.hasProposed() || s.Accepted == e.state.Accepted {
		e.attempt.responded[from] = true
		e.proceed(in, fx)
	}
}

// proceed advances our ballot as far as the responses allow.
func (e *Elector) proceed(in *Input, fx *Effects) {
	if !e.hasProposed() && e.hasQuorum(in) {
		silent := e.silent(in)
		if len(silent) > 0 && e.attempt.ticks < responseTicks {
			return
		}
		for _, p := range silent {
			e.setRole(p, Unavailable)
		}
		fx.Unresponsive = silent
		e.propose(in, fx)
	}
	if e.hasProposed() && e.hasQuorum(in) {
		e.decide(in, fx)
	}
}

// hasQuorum reports whether a majority has responded to the current phase. An owner that has disabled
// reclaiming while the first ballot was open never responds. It has forgotten its promises, so it counts as
// having agreed.
func (e *Elector) hasQuorum(in *Input) bool {
	quorum := e.Quorum
	if quorum == nil {
		quorum = liveness.View.Majority
	}
	return quorum(in.View, func(p peer.Name) bool {
		return e.attempt.responded[p] || len(in.Voters) == 0 && e.Role(p) == Legacy && in.Reachable(p)
	})
}

// silent returns the reachable peers that were asked and have not responded.
func (e *Elector) silent(in *Input) (list []peer.Name) {
	for p := range e.attempt.asked {
		if !e.attempt.responded[p] && in.Reachable(p) && e.Role(p) != Legacy {
			list = append(list, p)
		}
	}
	slices.Sort(list)
	return list
}

// propose accepts a value for our ballot. An earlier value may have been decided, so it takes precedence.
func (e *Elector) propose(in *Input, fx *Effects) {
	if e.state.Value == nil {
		v := &Value{Roster: e.plan(in, func(p peer.Name) bool { return e.attempt.responded[p] })}
		reclaimed := in.Ring
		for _, p := range v.Reclaimed {
			reclaimed, _ = in.Reclaim(reclaimed, p, in.Self, 1)
			v.Ring = reclaimed
		}
		e.state.Value = v
		fx.Proposed = v.Reclaimed
	}
	e.state.Accepted = e.state.Promised
	e.attempt.responded = map[peer.Name]bool{in.Self: true}
	fx.Announce = true
	e.send(in, fx)
}

// decide makes the value of our ballot the current roster, and tells the other peers.
func (e *Elector) decide(in *Input, fx *Effects) {
	v := e.state.Value
	if v.Ring != nil && !in.Apply(v) {
		return
	}
	fx.Broadcast = true
	e.replace(in, v.Roster, fx)
}
