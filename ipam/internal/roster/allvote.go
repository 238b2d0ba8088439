package roster

import (
	"cmp"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// planAllVote returns the voters of next while a member runs release 0.7, in which every candidate votes.
// The result must be exactly what that release would choose, or the ballots would never end.
func (e *Elector) planAllVote(in *Input, present func(peer.Name) bool, next *Roster) []peer.Name {
	voters := e.withRole(in, present, Candidate)
	if len(voters) > MaxVoters {
		slices.SortFunc(voters, func(p, q peer.Name) int { return cmp.Compare(scramble(p), scramble(q)) })
		voters = voters[:MaxVoters]
	}
	voters = e.addSubstitutes(in, present, voters)

	// Among few voters, the most senior voter keeps its seat during a reboot.
	former := e.state.Seated()
	if len(voters) < fewVoters && len(former) > 0 {
		if a := next.absence(former[0]); a != nil && a.Age < in.Liveness.Settle() {
			voters = append(voters, a.Peer)
		}
	}

	return voters
}

// scramble is Fibonacci hashing, which spreads consecutive names evenly.
func scramble(p peer.Name) uint64 { return uint64(p) * 0x9e3779b97f4a7c15 }
