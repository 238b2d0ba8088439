package roster

import (
	"cmp"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MaxVoters limits the voters of a roster that is received or loaded. Up to release 0.9, a roster could give
	// that many hosts a seat. The next ballot reduces it to a council.
	MaxVoters = 63
	// MaxPeers limits each of the other lists of peers.
	MaxPeers = 1 << 16
)

// A Serial is a number that a peer has chosen. The peer's name makes it unique.
type Serial struct {
	Number uint64
	Peer   peer.Name
}

// Compare orders serials by number, and then by name.
func (a Serial) Compare(b Serial) int {
	return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Peer, b.Peer))
}

// A Ballot is one attempt of a proposer to decide the next roster. The zero value means no ballot.
type Ballot = Serial

// A Roster lists the voters and the absent owners.
type Roster struct {
	// Generation identifies the roster, and names the peer that has drawn it up. The number is at least
	// the Unix time, except on a lone host. If an operator's takeover or a restored backup has produced two unrelated
	// rosters, the more recent roster therefore replaces the other.
	Generation Serial
	Voters     []Voter     // by seniority
	Absent     []Absence   // ascending by name
	Reclaimed  []peer.Name // the peers whose ranges this generation has given to Generation.Peer
}

// A Voter is a peer with a vote.
type Voter struct {
	Peer     peer.Name
	Term     uint64 // the generation since which the peer has had the vote without interruption
	Resigned bool   // the peer has left or was overridden, and is not counted
}

// An Absence is an unreachable owner of address ranges, or an unreachable voter that keeps its seat.
type Absence struct {
	Peer peer.Name
	Term uint64        // the generation since which the peer has been listed
	Age  time.Duration // how long the peer has been unreachable, at least
}

// A Value is the subject of a ballot. It is never modified.
type Value struct {
	Roster
	Ring *ring.Ring // the proposer's ring after the reclaim; nil if Reclaimed is empty
}

// State is what a peer stores and gossips.
type State struct {
	Roster
	Promised Ballot // the highest known ballot for the next generation
	Accepted Ballot // the highest known ballot that has a value
	Value    *Value // the value of Accepted, or nil
	Members  map[peer.Name]Member
}

func (r Roster) clone() Roster {
	r.Voters = slices.Clone(r.Voters)
	r.Absent = slices.Clone(r.Absent)
	return r
}

// Seated returns the voters that have not resigned, by seniority.
func (r *Roster) Seated() []peer.Name {
	var list []peer.Name
	for _, v := range r.Voters {
		if !v.Resigned {
			list = append(list, v.Peer)
		}
	}
	return list
}

// voter returns the entry of a voter, or nil.
func (r *Roster) voter(p peer.Name) *Voter {
	i := slices.IndexFunc(r.Voters, func(v Voter) bool { return v.Peer == p })
	if i < 0 {
		return nil
	}
	return &r.Voters[i]
}

// absence returns the entry of an absent owner, or nil.
func (r *Roster) absence(p peer.Name) *Absence {
	i, found := r.searchAbsent(p)
	if !found {
		return nil
	}
	return &r.Absent[i]
}

// addAbsence lists a peer as absent, unless it is listed already or the list is full.
func (r *Roster) addAbsence(a Absence) {
	i, found := r.searchAbsent(a.Peer)
	if !found && len(r.Absent)+len(r.Reclaimed) < MaxPeers {
		r.Absent = slices.Insert(r.Absent, i, a)
	}
}

func (r *Roster) searchAbsent(p peer.Name) (i int, found bool) {
	return slices.BinarySearchFunc(r.Absent, p, func(a Absence, p peer.Name) int { return cmp.Compare(a.Peer, p) })
}

// absorb copies the resignations and the higher ages from another roster, which may be of any
// generation. It reports whether a voter has resigned.
func (r *Roster) absorb(other *Roster) (resigned bool) {
	for _, theirs := range other.Voters {
		if !theirs.Resigned {
			continue
		}
		ours := r.voter(theirs.Peer)
		if ours != nil && ours.Term == theirs.Term && !ours.Resigned {
			ours.Resigned = true
			resigned = true
		}
	}
	for _, theirs := range other.Absent {
		ours := r.absence(theirs.Peer)
		if ours != nil && ours.Term == theirs.Term {
			ours.Age = max(ours.Age, theirs.Age)
		}
	}
	return resigned
}

// differs reports whether replacing r with next would change anything.
func (r *Roster) differs(next *Roster) bool {
	voters := r.Seated()
	if len(voters) == 0 {
		return len(next.Voters) > 0
	}
	samePeer := func(a, b Absence) bool { return a.Peer == b.Peer }
	return !slices.Equal(voters, next.Seated()) || !slices.EqualFunc(r.Absent, next.Absent, samePeer)
}
