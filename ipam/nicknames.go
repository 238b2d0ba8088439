package ipam

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// maxNamed is the number of peers that a message lists by name.
const maxNamed = 8

// known reports whether p is this peer or a reachable peer.
func (st *state) known(p peer.Name) bool { return p == st.self || st.members.Reachable(p) }

// name formats a peer for a message.
func (st *state) name(p peer.Name) string {
	if nick := st.nicknames[p]; nick != "" {
		return fmt.Sprintf("%v(%s)", p, nick)
	}
	return p.String()
}

// names formats the first few peers of a list for a message.
func (st *state) names(list []peer.Name) []string {
	out := make([]string, 0, maxNamed+1)
	for i, p := range list {
		if i == maxNamed {
			return append(out, fmt.Sprintf("and %d more", len(list)-i))
		}
		out = append(out, st.name(p))
	}
	return out
}

// find looks up a peer by its nickname, or else by its name. ok is false if the peer is unknown.
func (st *state) find(text string) (name peer.Name, ok bool, err error) {
	var found []peer.Name
	for n, nick := range st.nicknames {
		if nick == text {
			found = append(found, n)
		}
	}
	if len(found) > 1 {
		slices.Sort(found)
		return 0, false, st.ambiguous(text, found)
	}
	if len(found) == 1 {
		return found[0], true, nil
	}
	if n, err := peer.Parse(text); err == nil {
		return n, st.ring.HasOwner(n) || st.hasClaimOrVote(n), nil
	}
	return 0, false, nil
}

// An ambiguousError wraps [ErrAmbiguous].
type ambiguousError struct {
	text   string
	absent []peer.Name
}

func (e *ambiguousError) Error() string { return e.text }
func (e *ambiguousError) Unwrap() error { return ErrAmbiguous }

// AbsentPeers returns the peers that are not in the mesh, so that a program can say how to remove them.
func (e *ambiguousError) AbsentPeers() []peer.Name { return e.absent }

// ambiguous returns the error for a nickname that several peers have. It says which peers are running.
func (st *state) ambiguous(nickname string, peers []peer.Name) error {
	var absent []peer.Name
	var states []string
	for _, p := range peers {
		if st.known(p) {
			states = append(states, p.String()+" is running")
		} else {
			states = append(states, p.String()+" is unreachable")
			absent = append(absent, p)
		}
	}

	if len(states) > maxNamed {
		states = append(states[:maxNamed], fmt.Sprintf("and %d more", len(states)-maxNamed))
	}
	text := fmt.Sprintf("ipam: %v %q: %s", ErrAmbiguous, nickname, strings.Join(states, ", "))
	if len(absent) == 0 {
		text += "; use the peer's name"
	}
	return &ambiguousError{text: text, absent: absent}
}

// hasClaimOrVote reports whether the operator may have to remove p even if it owns no range of our ring.
func (st *state) hasClaimOrVote(p peer.Name) bool {
	return st.disputes.HasClaimant(p) || st.overlaps.Owns(p) || st.roster.IsVoter(p)
}

// learnNicknames stores the nicknames of other peers.
func (st *state) learnNicknames(nicknames map[peer.Name]string) {
	for n, nick := range nicknames {
		if n == st.self || len(st.nicknames) >= paxos.MaxVoters {
			continue
		}
		if st.nicknames[n] != nick && st.ring.HasOwner(n) {
			st.dirty.state = true
		}
		st.nicknames[n] = nick
	}
}

// ownerNicknames returns the nicknames of the other owners of our ring, which are stored with the ring.
func (st *state) ownerNicknames() map[peer.Name]string {
	nicknames := make(map[peer.Name]string)
	for _, t := range st.ring.Tokens {
		if nick := st.nicknames[t.Peer]; nick != "" && t.Peer != st.self {
			nicknames[t.Peer] = nick
		}
	}
	return nicknames
}

// dropDeparted removes from a received state the peers that are new to us, unreachable and without
// ranges. Such peers have left, and the sender has not noticed yet. Peers forget them at different
// times, so without this step they would be gossiped for ever.
func (st *state) dropDeparted(s wire.State) {
	if s.Ring == nil { // any voter may become an owner
		return
	}
	var owners []peer.Name
	gone := func(p peer.Name) bool {
		if p == s.CopyOf || st.known(p) || st.overlaps.Owns(p) {
			return false
		}
		if owners == nil {
			owners = s.Ring.Owners()
		}
		_, owns := slices.BinarySearch(owners, p)
		return !owns
	}
	maps.DeleteFunc(s.Nicknames, func(p peer.Name, _ string) bool { return st.nicknames[p] == "" && gone(p) })
	maps.DeleteFunc(s.Delays, func(p peer.Name, _ time.Duration) bool { return !st.liveness.Supports(p) && gone(p) })
}

// forgetPeer calls forgetNicknames if there may be something to forget about a peer that has left. That
// call examines all peers, which is too slow to repeat for each of a thousand peers that leave together.
func (st *state) forgetPeer(p peer.Name) {
	_, named := st.nicknames[p]
	if (named || st.liveness.Supports(p)) && !st.ring.HasOwner(p) {
		st.forgetNicknames()
	}
}

// forgetNicknames drops the nicknames and announcements of the peers that are unreachable and have
// no range, claim or vote.
func (st *state) forgetNicknames() {
	owners := st.ring.Owners()
	for n := range st.nicknames {
		if _, owns := slices.BinarySearch(owners, n); !owns && !st.known(n) && !st.hasClaimOrVote(n) {
			delete(st.nicknames, n)
			st.merger.ForgetSupport(n)
		}
	}

	// Without a ring, any voter may become an owner. So may the absent owners of a ring to which we
	// are about to switch, and without their delays they would look like Weave Net peers.
	if !st.hasRing() || st.merger.Waiting() {
		return
	}
	if st.liveness.ForgetDelays(st.view()).Announce {
		st.announce()
	}
}
