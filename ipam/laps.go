package ipam

import (
	"slices"

	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// This file has the two changes that an owner makes to its tokens because of laps; see package ring.

// isHeard reports whether a change to our tokens will reach the peers that could reclaim them.
func (st *state) isHeard() bool { return st.liveness.HasMajority() || !st.liveness.Enabled() }

// renewLaps keeps our tokens from running out of versions for reports of free addresses.
func (st *state) renewLaps() {
	if st.isHeard() {
		st.changeTokens(st.ring.Renew(st.self))
	}
}

// outdate makes a peer of an earlier release drop the stale tokens that it has in our ranges. s is that
// peer's state. Such tokens exist if the peer has missed a reclaim, for example its own, and was rolled back.
func (st *state) outdate(s wire.State) {
	knowsLaps := s.Runs != nil || s.Roster != nil
	if knowsLaps || !st.isHeard() || st.blocked(blocksDonation) != 0 || len(st.disputes) > 0 {
		return
	}
	if next := st.ring.Outdate(st.self, s.Ring); next != st.ring {
		st.changeRing(next)
		st.out.broadcast = true
	}
}

// checkReturning asks a peer of an earlier release for its ring if that peer asks for ours. A fenced peer asks all
// peers before it uses its ranges again, so every owner learns of that peer's stale tokens in time. Only owners ask,
// and no owner is asked, so two peers cannot keep asking each other.
func (st *state) checkReturning(from peer.Name, s wire.State) {
	if from == 0 || !s.IsQuery() || st.roster.Role(from) != roster.Legacy || st.ring.HasOwner(from) {
		return
	}
	if slices.ContainsFunc(st.ring.Tokens, func(t ring.Token) bool { return t.Peer == st.self && t.InLap() }) {
		st.out.queryAll([]peer.Name{from})
	}
}
