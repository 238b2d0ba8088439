package roster

import (
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// An Elector maintains the roster on behalf of one peer. The zero value has an inactive roster. It is not
// safe for concurrent use.
type Elector struct {
	// Quorum decides whether enough peers have responded. Nil means [liveness.View.Majority]. A test
	// replaces it, to show that the vote is necessary.
	Quorum func(v liveness.View, responded func(peer.Name) bool) bool
	// Leaf is announced as [Member.Leaf] of this peer.
	Leaf bool

	state   State
	attempt *attempt // our ballot, while it is the highest
	waited  int      // the ticks for which a ballot has been needed; negative after another peer's ballot

	heard map[peer.Name]bool // the peers whose states we have merged while abstaining; nil unless we abstain
	seen  map[peer.Name]presence

	clock    time.Time     // when the ages were last advanced
	unstored time.Duration // by how much they have advanced since they were last announced
	pause    time.Duration // the time until the next reclaim
}

// Input is the state of the local peer on which an Elector bases its decisions.
type Input struct {
	liveness.View
	Liveness   *liveness.Tracker
	Role       Role // of this peer
	MayReclaim bool // this peer has a confirmed ring, and is not fenced or cut off
	Lone       bool // this peer has created its ring on its own, and has met no other peer
	Now        time.Time

	// Reclaim is [ring.Ring.Reclaim].
	Reclaim func(r *ring.Ring, from, to peer.Name, epochs uint64) (*ring.Ring, []addr.Range)
	// Apply merges the ring of a decided value into ours. It fails if that would take away addresses
	// that are in use here, and another peer must then complete the ballot.
	Apply func(*Value) bool
}

// Effects lists the actions that the caller must carry out after a call.
type Effects struct {
	Announce  bool        // the state has changed, and must be stored before it is sent
	Broadcast bool        // send our state to all peers
	Send      []peer.Name // send our state to these peers
	Ask       []peer.Name // request the states of these peers
	Replaced  bool        // the roster has been replaced by a later generation
	Reclaimed []peer.Name // that generation has reclaimed the ranges of these peers
	Heir      peer.Name   // the new owner of those ranges, or 0

	// The remaining fields are only for the log.
	Proposed     []peer.Name // a reclaim of these peers was proposed
	Unresponsive []peer.Name // these peers have not responded to our ballot
}

// Restore loads the state that a previous run has stored.
func (e *Elector) Restore(s *State) {
	e.state = *s
	if s.Generation == abstention {
		e.heard = make(map[peer.Name]bool)
	}
}

// Reset drops the roster. It is called when the ring is replaced by an unrelated ring.
func (e *Elector) Reset() {
	for p, m := range e.state.Members {
		e.state.Members[p] = Member{Role: m.Role, Leaf: m.Leaf}
	}
	e.state = State{Members: e.state.Members}
	e.attempt = nil
	e.heard = nil
	e.seen = nil
}

// State returns a copy of the state, to be stored or gossiped.
func (e *Elector) State() *State {
	s := e.state
	if e.abstains() {
		s = State{Roster: Roster{Generation: abstention, Voters: s.Voters}, Members: s.Members}
	}

	s.Roster = s.Roster.clone()
	s.Members = maps.Clone(s.Members)
	return &s
}

// Generation identifies the current roster.
func (e *Elector) Generation() Serial { return e.state.Generation }

// Voters returns the voters that have not resigned, by seniority.
func (e *Elector) Voters() []peer.Name { return e.state.Seated() }

// IsVoter reports whether p has a vote.
func (e *Elector) IsVoter(p peer.Name) bool {
	v := e.state.voter(p)
	return v != nil && !v.Resigned
}

// Active reports whether the roster has voters. Otherwise nothing is reclaimed, and a majority means a
// majority of the address space.
func (e *Elector) Active() bool { return len(e.state.Seated()) > 0 }

// Busy reports whether a ballot is open, so that the next roster may have been decided already.
func (e *Elector) Busy() bool { return e.state.Promised != Ballot{} }

// Absent returns the owners that are listed as absent, in ascending order.
func (e *Elector) Absent() (list []peer.Name) {
	if !e.Active() {
		return nil
	}
	for _, a := range e.state.Absent {
		list = append(list, a.Peer)
	}
	return list
}

// Unsettled reports whether p must not rely on the roster, because a ballot is open or p is listed as absent.
func (e *Elector) Unsettled(p peer.Name) bool { return e.Busy() || e.listed(p) != nil }

// Reclaiming returns the peers that an open ballot would reclaim in favour of p.
func (e *Elector) Reclaiming(p peer.Name) []peer.Name {
	if v := e.state.Value; v != nil && v.Generation.Peer == p {
		return v.Reclaimed
	}
	return nil
}

// IsReclaiming reports whether an open ballot would advance the tokens of p by one epoch.
func (e *Elector) IsReclaiming(p peer.Name) bool {
	return e.state.Value != nil && slices.Contains(e.state.Value.Reclaimed, p)
}

// listed returns the entry of an absent owner, or nil. Once all voters have resigned, the entries are void.
func (e *Elector) listed(p peer.Name) *Absence {
	a := e.state.absence(p)
	if a == nil || !e.Active() {
		return nil
	}
	return a
}

// Resign removes the vote of p without a ballot, and reports whether p had a vote. It is safe only if p
// will never respond to a ballot again before it has merged our state.
func (e *Elector) Resign(p peer.Name) bool {
	v := e.state.voter(p)
	if v == nil || v.Resigned {
		return false
	}
	v.Resigned = true
	return true
}

// Tick does the periodic work. It begins a ballot if it is this peer's turn, or continues our ballot.
func (e *Elector) Tick(in Input) (fx Effects) {
	e.advance(&in, &fx)
	e.forgetMembers(&in, &fx)
	e.resignLegacyVoters(&fx)
	e.endAbstention(&in, &fx)
	fx.Announce = e.Declare(in.Self, in.Role) || fx.Announce

	in.Voters = e.Voters()
	e.recordNewcomers(&in, &fx)
	e.watchMembers(&in)
	e.judgeProbations(&in, &fx)

	switch {
	case e.abstains():
		e.askUnheard(&in, &fx)
	case e.attempt != nil:
		e.retry(&in, &fx)
	case e.Active() && !slices.Contains(in.Voters, in.Self):
		e.inquire(&in, &fx)
	case e.isOurTurn(&in):
		e.begin(&in, &fx)
	}

	return fx
}

// advance adds the time since its last call to the ages. It must be called before ages are merged.
// Otherwise an age would count the same interval on two peers.
func (e *Elector) advance(in *Input, fx *Effects) {
	elapsed := in.Now.Sub(e.clock)
	e.clock = in.Now
	if elapsed < 0 || elapsed > liveness.MaxPause { // we were not running, or the clock was set
		return
	}
	e.pause = max(e.pause-elapsed, 0)
	if len(e.state.Absent) == 0 {
		return
	}
	for i := range e.state.Absent {
		e.state.Absent[i].Age += elapsed
	}
	e.unstored += elapsed
	if e.unstored >= in.Liveness.Settle()/2 {
		e.unstored = 0
		fx.Announce = true
	}
}

// Receive merges the state of the peer from. The caller must already have merged the ring that came with
// the state. direct reports that the message came straight from that peer.
func (e *Elector) Receive(in Input, from peer.Name, s *State, direct bool) (fx Effects) {
	e.advance(&in, &fx)

	if e.state.Generation.Compare(s.Generation) < 0 {
		if !e.abstains() && e.hasForgottenSeat(in.Self, &s.Roster) {
			e.heard = make(map[peer.Name]bool)
		}
		e.replace(&in, s.Roster, &fx)
		e.askUnheard(&in, &fx)
	} else if e.state.absorb(&s.Roster) {
		fx.Announce = true
	}

	for p, m := range s.Members {
		e.mergeMember(&in, p, m, &fx)
	}
	if e.Declare(in.Self, in.Role) {
		fx.Announce = true
		fx.Send = append(fx.Send, from)
	}
	if direct && s.Promised.Peer == from {
		fx.Send = append(fx.Send, from) // the response to its ballot
	}
	if e.state.Generation == s.Generation {
		in.Voters = e.Voters()
		e.mergeBallots(&in, from, s, &fx)
	}

	if e.abstains() {
		e.heard[from] = true
		e.endAbstention(&in, &fx)
		e.Declare(in.Self, in.Role)
	}

	return fx
}

// replace makes next the current roster.
func (e *Elector) replace(in *Input, next Roster, fx *Effects) {
	next = next.clone()
	next.absorb(&e.state.Roster)
	e.state = State{Roster: next, Members: e.state.Members}
	e.attempt = nil
	e.waited = 0
	if len(next.Reclaimed) > 0 {
		// A reclaim pauses allocation on one host, so peers that become due one after the other are
		// reclaimed together.
		e.pause = in.Liveness.Settle()
		fx.Reclaimed, fx.Heir = next.Reclaimed, next.Generation.Peer
	}
	for _, v := range next.Voters {
		if m, known := e.state.Members[v.Peer]; known && m.Since == 0 {
			m.Since = v.Term
			e.putMember(v.Peer, m)
		}
	}
	fx.Announce, fx.Replaced = true, true
}
