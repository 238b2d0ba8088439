package ipam

import (
	"fmt"
	"math"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/reclaim"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// recovery carries out the decisions of the packages liveness, roster and reclaim. The last two explain
// why no address is allocated twice.
//
// It reclaims the ranges of peers that have been unreachable for the reclaim delay. It also handles
// this peer's own return after a long absence. The peer is then fenced: its allocations are
// unverified until a majority of the voters have sent their rings. Addresses in
// ranges that are still ours are then restored. The remaining addresses are requested from their
// new owners, and are lost if those peers are using them. A peer that reaches no majority uses its
// stored addresses, and is fenced again when it reaches a majority.
//
// Times are rounded to the wall clock, because the monotonic clock stops while a machine is suspended.
type recovery struct {
	*state
	boot *bootstrapper
	// takeRanges is Ring.Reclaim, for the protocol of release 0.6, and takeInLaps is Ring.ReclaimInLaps, for the
	// roster. A test replaces them, to show that epochs are necessary.
	takeRanges, takeInLaps func(r *ring.Ring, from, to peer.Name, epochs uint64) (*ring.Ring, []addr.Range)
}

// observe records which peers are unreachable, and acts on that. It is called at every tick.
func (rc *recovery) observe(now time.Time) {
	now = now.Round(0)
	if !rc.hasRing() && !rc.boot.hasVoted() {
		rc.liveness.ResetContact(now) // we have no ranges yet that could have been reclaimed
	}
	if !rc.liveness.Enabled() || !rc.hasRing() || rc.released {
		return
	}
	rc.applyLiveness(rc.liveness.Observe(rc.view(), rc.reliable(), now), now)
	rc.applyReclaim(rc.reclaimer.Tick(rc.reclaimInput(now)), now)
	rc.tickRoster(now)
	for _, p := range rc.checkFence(now) {
		rc.out.update(p) // a peer that confirms our ring must know our ranges
		rc.out.queryAll([]peer.Name{p})
	}
}

// resume calls observe if the machine has just resumed from suspension, because a call or a message may
// arrive before the next tick.
func (rc *recovery) resume(now time.Time) {
	if rc.liveness.Suspended(now.Round(0)) {
		rc.observe(now)
	}
}

// reliable reports whether the ring may be used, leaving aside the conditions that package liveness
// tracks.
func (rc *recovery) reliable() bool { return rc.blocked(released|noRing|unconfirmed) == 0 }

// applyLiveness carries out the effects of an observation.
func (rc *recovery) applyLiveness(fx liveness.Effects, now time.Time) {
	if fx.Announce {
		rc.announce()
	}
	if fx.Store {
		rc.dirty.state = true
	}
	if fx.CutOff {
		rc.log.Warn("majority of the voters unreachable for too long; other peers may reclaim this host's ranges", "last_contact", rc.liveness.Contact())
	}
	if fx.Returned {
		rc.onReturn(now)
	}
}

// receiveContact handles another peer's report of its last contact with a majority.
func (rc *recovery) receiveContact(s wire.State, now time.Time) {
	now = now.Round(0)
	if s.Age != 0 && s.Age <= math.MaxInt32 {
		rc.applyLiveness(rc.liveness.InheritContact(now.Add(-time.Duration(s.Age-1)*time.Second)), now)
	}
	rc.checkLease(now)
}

// checkLease acts on an expired lease without waiting for the next tick. In particular, it raises the
// fence before this peer relies on a majority that has just become reachable.
func (rc *recovery) checkLease(now time.Time) {
	if rc.liveness.CutOff() || rc.liveness.MayHaveExpired(now) && rc.hasRing() {
		rc.applyLiveness(rc.liveness.UpdateContact(rc.view(), rc.reliable(), now), now)
	}
}

// receiveProposal handles the reclaim proposals and promises in another peer's state. direct reports
// that the peer sent the state itself, and that it was not relayed by gossip.
func (rc *recovery) receiveProposal(s wire.State, direct bool, now time.Time) {
	if !rc.liveness.Enabled() || rc.released || s.CopyOf == 0 || s.CopyOf == rc.self {
		return
	}
	rc.checkLease(now) // the state may have brought our first ring, with an inherited last contact
	if direct && rc.liveness.AwaitsConfirmation() {
		rc.liveness.Confirm(s.CopyOf, s.Reclaim.Includes(rc.self) || !rc.sharesRoster(s), now)
		rc.checkFence(now)
	}
	rc.applyReclaim(rc.reclaimer.Receive(rc.reclaimInput(now), s.CopyOf, s.Reclaim, direct), now)
}

// reclaimInput returns the input for a decision about a reclaim by the protocol of release 0.6. That
// protocol rests while the roster is active or may just have become active.
func (rc *recovery) reclaimInput(now time.Time) reclaim.Input {
	may := rc.blocked(blocksReclaim) == 0 && !rc.roster.Active() && !rc.roster.Busy()
	return reclaim.Input{View: rc.view(), Liveness: rc.liveness, MayReclaim: may, Now: now}
}

// applyReclaim carries out the effects of a reclaimer's decision.
func (rc *recovery) applyReclaim(fx reclaim.Effects, now time.Time) {
	if fx.Announce {
		rc.announce()
	}
	rc.out.broadcast = rc.out.broadcast || fx.Broadcast
	for _, p := range fx.Send {
		rc.out.update(p)
	}
	rc.out.queryAll(fx.Ask)
	if len(fx.Withdrawn) > 0 {
		rc.log.Info("reclaim aborted: the peer returned, or another peer is reclaiming it", "peers", rc.names(fx.Withdrawn))
	}
	if len(fx.Unresponsive) > 0 {
		rc.log.Warn("reclaim blocked: no ring received from some peers", "peers", rc.names(fx.Unresponsive))
	}
	if len(fx.Proposed) > 0 {
		rc.log.Info("reclaim proposed", "peers", rc.names(fx.Proposed))
	}
	if fx.Agreed != nil {
		rc.reclaim(*fx.Agreed, now)
	}
	if fx.Announce && rc.usesRoster() {
		rc.roster.Declare(rc.self, rc.currentRole())
	}
}

// reclaim takes the ranges of unreachable peers, after a majority has agreed.
func (rc *recovery) reclaim(x reclaim.Proposal, now time.Time) {
	for _, p := range x.Peers {
		won := rc.winDisputes(p, func(v uint32) uint32 { return ring.Later(v, x.Epochs) })
		next, moved := rc.takeRanges(rc.ring, p, rc.self, x.Epochs)
		rc.changeRing(next)
		since, _ := rc.liveness.AbsentSince(p)
		rc.log.Info("address ranges reclaimed", "peer", rc.name(p), "ranges", len(moved), "disputes", won,
			"absent", now.Sub(since).String())
	}
	rc.reclaimed(now)
}

// reclaimed is called after this peer has become the owner of reclaimed ranges.
func (rc *recovery) reclaimed(now time.Time) {
	rc.forgetNicknames()
	rc.holdDown.Begin(nil, now) // peers that use addresses in these ranges get time to claim them
	rc.wake(now)
}

// noMajority is the most common result of [recovery.reclaimBlocked].
const noMajority = "no majority of the voters is reachable; use 'rmpeer --unreachable' if the other peers are gone for good"

// reclaimBlocked returns the reason why unreachable peers are not being reclaimed, or "".
func (rc *recovery) reclaimBlocked(now time.Time) string {
	if !rc.liveness.Enabled() {
		return "disabled in the configuration"
	}
	if rc.liveness.MajorityLost(rc.view(), now) {
		return noMajority
	}
	if why := rc.blocked(blocksReclaim); why != 0 {
		return why.String()
	}
	switch x := rc.reclaimer.Obstacle(rc.reclaimInput(now)); x.Kind {
	case reclaim.NoMajority:
		return noMajority
	case reclaim.Unsupported:
		return fmt.Sprintf("%s does not support reclaim: it has no allocator, runs Weave Net, or has reclaim disabled", rc.name(x.Peer))
	case reclaim.NoAnswer:
		return fmt.Sprintf("%s has not sent its ring", rc.name(x.Peer))
	case reclaim.NoEpochLeft:
		if rc.roster.Active() && rc.roster.Role(x.Peer) != roster.Legacy && rc.ring.CanReclaimInLaps(x.Peer) {
			return ""
		}
		return fmt.Sprintf("the ranges of %s were reclaimed too often; upgrade all hosts, or use 'rmpeer'", rc.name(x.Peer))
	case reclaim.ProposerIdle:
		return fmt.Sprintf("%s is responsible for reclaiming the ranges of %s but has not done so; check its status", rc.name(x.Proposer), rc.name(x.Peer))
	}
	return ""
}

// checkFence lifts the fence if possible, and otherwise returns the peers whose rings are missing.
func (rc *recovery) checkFence(now time.Time) []peer.Name {
	result, ask := rc.liveness.CheckFence(rc.view(), now)
	switch result {
	case liveness.FenceConfirmed:
		rc.log.Info("address ring confirmed by a majority")
	case liveness.LeaseRenewed:
		rc.announce()
		return nil
	case liveness.ReturnAbandoned:
		rc.dirty.state = true // the next run need not wait for the majority again
		return nil
	case liveness.FenceAbandoned:
		rc.log.Warn("no majority reachable; using this host's address ranges although they may have been reclaimed")
	default:
		return ask
	}
	rc.fenceLifted(now)
	return nil
}

// fenceLifted makes our ranges usable again.
func (rc *recovery) fenceLifted(now time.Time) {
	rc.announce()
	rc.updateUsable()
	rc.wake(now)
}
