package roster

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// A Role says whether a peer can have a vote. The values are part of the protocol.
type Role uint8

const (
	// Legacy is a peer that takes no part in rosters: it runs Weave Net, it has reclaiming disabled, or nothing
	// is known about it.
	Legacy Role = iota
	// Unavailable is a peer that has left, was removed, abstains, or has not responded to a ballot.
	Unavailable
	// Reclaiming is a peer that takes part in a reclaim without a roster, as release 0.9 may have begun.
	// That reclaim must end before the first roster is decided.
	Reclaiming
	// Substitute is a peer that may disappear at any time. It only fills a vacancy among few voters.
	Substitute
	// Candidate is a peer that gets a seat if it is senior enough.
	Candidate
)

// A Member is what the peers know about each other. Any peer may change a role, and a peer corrects its
// own role when it sees that. A peer with a sick disk cannot publish the correction, so it stays
// unavailable until it has recovered.
type Member struct {
	Role    Role
	Version uint64 // increases with each change of Role or of a flag
	Since   uint64 // the Unix time at which the voters first saw the peer, or 0
	Proven  bool   // the peer has completed its probation
	Leaf    bool   // the peer is a Substitute that is often offline, or pays for its traffic
}

// merge returns the later role and the earlier time of joining.
func (m Member) merge(other Member) Member {
	switch {
	case other.Version > m.Version:
		m.Role = other.Role
		m.Version = other.Version
		m.Proven = other.Proven
		m.Leaf = other.Leaf
	case other.Version == m.Version:
		m.Role = min(m.Role, other.Role)
		m.Proven = m.Proven || other.Proven
		m.Leaf = m.Leaf || other.Leaf
	}

	if m.Since == 0 || (other.Since != 0 && other.Since < m.Since) {
		m.Since = other.Since
	}

	return m
}

// Roles returns a state that has only the roles of the other peers in s. Any entry that a peer announces
// overrides them.
func (s *State) Roles(self peer.Name) *State {
	roles := &State{Members: make(map[peer.Name]Member)}
	for p, m := range s.Members {
		if p != self {
			roles.Members[p] = Member{Role: m.Role, Leaf: m.Leaf}
		}
	}
	return roles
}

// Role returns the role of a peer.
func (e *Elector) Role(p peer.Name) Role { return e.state.Members[p].Role }

// IsLeaf reports whether a peer has announced that it is a leaf.
func (e *Elector) IsLeaf(p peer.Name) bool { return e.state.Members[p].Leaf }

// IsMember reports whether a peer has announced a role. Weave Net and peers that do not reclaim announce no role.
func (e *Elector) IsMember(p peer.Name) bool {
	_, known := e.state.Members[p]
	return known
}

// Declare sets the role of the local peer, and reports whether its entry has changed.
func (e *Elector) Declare(self peer.Name, role Role) bool {
	if e.abstains() {
		role = Unavailable
	}

	m := e.state.Members[self]
	m.Role = role
	m.Leaf = e.Leaf
	return e.setMember(self, m)
}

// setRole changes the role of a peer, and reports whether it was different.
func (e *Elector) setRole(p peer.Name, role Role) bool {
	m := e.state.Members[p]
	m.Role = role
	return e.setMember(p, m)
}

// setMember stores a modified copy of a peer's entry under the next version, and reports whether it was
// different.
func (e *Elector) setMember(p peer.Name, m Member) bool {
	if m == e.state.Members[p] {
		return false
	}

	m.Version++
	e.putMember(p, m)
	return true
}

// Remove records that the operator has declared p dead, and reports whether that is news. The peer keeps its
// vote until the next ballot, but no seat is held for it.
func (e *Elector) Remove(p peer.Name) bool {
	return e.Role(p) != Legacy && e.setRole(p, Unavailable)
}

// Removed reports whether an unreachable peer is not expected back.
func (e *Elector) Removed(p peer.Name) bool { return e.Role(p) == Unavailable }

// UnavailableVoters returns the voters that cannot vote even if they are reachable.
func (e *Elector) UnavailableVoters() (list []peer.Name) {
	for _, v := range e.state.Voters {
		if e.Role(v.Peer) == Unavailable {
			list = append(list, v.Peer)
		}
	}

	return list
}

// recordNewcomers records the seniority of the peers that have joined. Only the most senior reachable voter
// does so, so that the clock of a newcomer has no influence on its seniority.
func (e *Elector) recordNewcomers(in *Input, fx *Effects) {
	senior := slices.IndexFunc(in.Voters, in.Reachable)
	if senior < 0 || in.Voters[senior] != in.Self {
		return
	}

	for p, m := range e.state.Members {
		if m.Since == 0 && m.Role == Candidate && in.Reachable(p) {
			m.Since = e.nextNumber(in.Now)
			e.putMember(p, m)
			fx.Announce = true
		}
	}
}

func (e *Elector) putMember(p peer.Name, m Member) {
	if e.state.Members == nil {
		e.state.Members = make(map[peer.Name]Member)
	}
	e.state.Members[p] = m
}

// remembers reports whether to keep the entry of p. An entry lasts as long as the peer's reclaim
// delay is known, because an owner without an entry is never reclaimed.
func (e *Elector) remembers(in *Input, p peer.Name) bool {
	return p == in.Self || in.Liveness.Supports(p) || e.state.voter(p) != nil
}

// forgetMembers drops the entries of the peers that are gone.
func (e *Elector) forgetMembers(in *Input, fx *Effects) {
	before := len(e.state.Members)
	maps.DeleteFunc(e.state.Members, func(p peer.Name, _ Member) bool { return !e.remembers(in, p) })
	fx.Announce = fx.Announce || len(e.state.Members) < before
}

// Introduce handles a state that did not come with our ring. It only learns of unknown peers, because
// the roles in another cluster say nothing about who responds to our ballots.
func (e *Elector) Introduce(in Input, s *State) (fx Effects) {
	for p, m := range s.Members {
		if p != in.Self && !e.IsMember(p) {
			e.mergeMember(&in, p, Member{Role: m.Role, Leaf: m.Leaf}, &fx)
		}
	}
	return fx
}

// mergeMember merges the entry for p that another peer has sent.
func (e *Elector) mergeMember(in *Input, p peer.Name, theirs Member, fx *Effects) {
	ours, known := e.state.Members[p]
	if known {
		theirs = ours.merge(theirs)
	} else if len(e.state.Members) >= MaxPeers || !e.remembers(in, p) {
		return
	}
	if !known || theirs != ours {
		e.putMember(p, theirs)
		fx.Announce = true
	}
}

// MarkLegacy records that p has sent a ring without a roster.
func (e *Elector) MarkLegacy(p peer.Name) (fx Effects) {
	fx.Announce = e.setRole(p, Legacy)
	return fx
}

// resignLegacyVoters resigns the voters that have restarted with reclaiming disabled. They have dropped the
// roster from their stores and respond to no ballot, so the other voters could otherwise lose their majority.
func (e *Elector) resignLegacyVoters(fx *Effects) {
	for _, p := range e.state.Seated() {
		if e.IsMember(p) && e.Role(p) == Legacy {
			e.Resign(p)
			fx.Announce = true
		}
	}
}
