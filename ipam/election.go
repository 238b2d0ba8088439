package ipam

import (
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// This file has the part of [recovery] that carries out the decisions of package roster.

// roleOf returns the role that a configuration gives a peer.
func roleOf(c Config) roster.Role {
	switch {
	case c.ReclaimAfter == 0:
		return roster.Legacy
	case c.Store == nil || c.NoSpares || c.Bootstrap.mode == byObserving || c.Bus.Self().Leaf:
		return roster.Substitute
	}
	return roster.Candidate
}

// rosterState returns the roster to store or gossip, or nil.
func (st *state) rosterState() *roster.State {
	if !st.liveness.Enabled() {
		return nil
	}
	return st.roster.State()
}

// currentRole returns the role that this peer announces.
func (st *state) currentRole() roster.Role {
	switch {
	case st.released:
		return roster.Unavailable
	case st.promises.pending():
		return roster.Reclaiming
	}
	return st.role
}

// resign ends the vote of a peer without a ballot. See [roster.Elector.Resign] for when that is safe.
func (st *state) resign(p peer.Name) {
	if st.roster.Resign(p) {
		st.announce()
		st.out.broadcast = true
	}
}

// rosterInput returns the input for a decision about the roster.
func (rc *recovery) rosterInput(now time.Time) roster.Input {
	return roster.Input{
		View: rc.view(), Liveness: rc.liveness, Role: rc.currentRole(), MayReclaim: rc.blocked(blocksReclaim) == 0, Now: now,
		Lone: rc.isLone(), Reclaim: rc.takeRanges, Apply: rc.applyValue,
	}
}

// receiveRoster handles the roster in another peer's state. merged reports that the state's ring was
// merged into ours, and direct that the peer sent the state itself.
func (rc *recovery) receiveRoster(s wire.State, merged, direct bool, now time.Time) {
	switch {
	case !rc.liveness.Enabled() || rc.released || s.CopyOf == rc.self:
	case s.Roster == nil:
		rc.applyRoster(rc.roster.MarkLegacy(s.CopyOf), now)
	case merged && s.CopyOf != 0:
		rc.applyRoster(rc.roster.Receive(rc.rosterInput(now), s.CopyOf, s.Roster, direct), now)
	default:
		rc.applyRoster(rc.roster.Introduce(rc.rosterInput(now), s.Roster), now)
	}
}

// sharesRoster reports whether the sender of a state has the same roster as we have.
func (rc *recovery) sharesRoster(s wire.State) bool {
	if s.Roster == nil {
		return !rc.roster.Active()
	}
	return !rc.roster.Active() || s.Roster.Generation == rc.roster.Generation()
}

// applyRoster carries out the effects of a decision about the roster.
func (rc *recovery) applyRoster(fx roster.Effects, now time.Time) {
	if fx.Announce {
		rc.announce()
	}
	if fx.Broadcast && rc.members.Count() > maxBroadcastPeers && len(fx.Reclaimed) == 0 {
		fx.Send = append(fx.Send, rc.roster.Voters()...) // anti-entropy informs the other peers
	} else if fx.Broadcast {
		rc.out.broadcast = true
	}
	for _, p := range fx.Send {
		if p != rc.self {
			rc.out.update(p)
		}
	}
	rc.out.queryAll(fx.Ask)
	if len(fx.Unresponsive) > 0 {
		rc.log.Warn("peers did not respond to a ballot; they have no vote until they recover", "peers", rc.names(fx.Unresponsive))
	}
	if len(fx.Proposed) > 0 {
		rc.log.Info("reclaim proposed", "peers", rc.names(fx.Proposed))
	}
	if fx.Replaced {
		rc.rosterReplaced(now)
	}
	if fx.Heir == rc.self {
		rc.inherit(fx.Reclaimed, now)
	}
}

// rosterReplaced is called when a later generation of the roster has been decided.
func (rc *recovery) rosterReplaced(now time.Time) {
	rc.log.Debug("voters changed", "voters", rc.names(rc.roster.Voters()))
	if rc.roster.Active() {
		rc.promises.drop()
	}
	rc.forgetNicknames() // of the former voters
	rc.liveness.ForgetConfirmations()
	// No ballot is open at this moment, which may not be true at any tick while hosts come and go.
	rc.applyLiveness(rc.liveness.UpdateContact(rc.view(), rc.reliable(), now), now)
}

// applyValue merges the ring of a reclaim that a majority has accepted.
func (rc *recovery) applyValue(v *roster.Value) bool {
	res, err := rc.ring.Merge(v.Ring, rc.self, rc.used)
	isNew := func(c ring.Conflict) bool { return rc.disputes[c.Ours.At] == nil }
	if err != nil || slices.ContainsFunc(res.Conflicts, isNew) {
		return false
	}
	rc.changeRing(res.Ring)
	return true
}

// inherit is called when the ranges of absent peers have been reclaimed in favour of this peer.
func (rc *recovery) inherit(gone []peer.Name, now time.Time) {
	for _, p := range gone {
		won := rc.winDisputes(p, func(v uint32) uint32 { return ring.LaterLap(v, 1) })
		rc.log.Info("address ranges reclaimed", "peer", rc.name(p), "disputes", won)
	}

	rc.forgetNicknames()
	rc.holdDown.Begin(nil, now) // peers that use addresses in these ranges get time to claim them
	rc.wake(now)
}
