package roster

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// A voter that has lost its store has forgotten its promises, and could help to decide a generation a second
// time. It therefore abstains until it has learned them again from the other voters, or has lost its seat.

// abstention replaces the generation in the state that an abstaining voter sends and stores. It precedes all real
// generations, so no peer counts that state as a vote or a confirmation. A peer without a roster still learns
// who the voters are, and does not weigh votes by address space.
var abstention = Serial{Number: 0, Peer: 1}

// abstains reports whether this peer withholds its vote.
func (e *Elector) abstains() bool { return e.heard != nil }

// hasForgottenSeat reports whether next gives this peer a seat that its store knows nothing about. A peer
// gets a seat only by responding to a ballot, and stores that ballot first.
func (e *Elector) hasForgottenSeat(self peer.Name, next *Roster) bool {
	seat := next.voter(self)
	if seat == nil || seat.Resigned || e.Busy() {
		return false
	}

	known := e.state.voter(self)
	return known == nil || known.Term != seat.Term
}

// unheard returns the voters whose states this peer must still merge before it may vote. An accepted value may
// have been decided, so its voters are included.
func (e *Elector) unheard(self peer.Name) []peer.Name {
	voters := e.state.Seated()
	if !slices.Contains(voters, self) {
		return nil
	}

	if e.state.Value != nil {
		for _, p := range e.state.Value.Seated() {
			if e.state.voter(p) == nil && !e.Removed(p) {
				voters = append(voters, p)
			}
		}
	}

	return slices.DeleteFunc(voters, func(p peer.Name) bool { return p == self || e.heard[p] })
}

// endAbstention lets this peer vote again, if that has become safe.
func (e *Elector) endAbstention(in *Input, fx *Effects) {
	if !e.abstains() || len(e.unheard(in.Self)) > 0 {
		return
	}

	e.heard = nil
	fx.Announce = true
	fx.Broadcast = true
}

// askUnheard requests the missing states.
func (e *Elector) askUnheard(in *Input, fx *Effects) {
	if e.abstains() {
		fx.Ask = slices.DeleteFunc(e.unheard(in.Self), func(p peer.Name) bool { return !in.Reachable(p) })
	}
}
