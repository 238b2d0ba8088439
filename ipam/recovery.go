package ipam

import (
	"fmt"
	"math"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// recovery carries out the decisions of the packages liveness and roster. The latter explains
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
	// takeRanges is Ring.Reclaim. A test replaces it, to show that epochs are necessary.
	takeRanges func(r *ring.Ring, from, to peer.Name, epochs uint64) (*ring.Ring, []addr.Range)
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
	rc.tickPromises()
	rc.applyRoster(rc.roster.Tick(rc.rosterInput(now)), now)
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

// receiveConfirmation handles the state of another peer after its ring has been merged. direct reports
// that the peer sent the state itself, and that it was not relayed by gossip.
func (rc *recovery) receiveConfirmation(s wire.State, direct bool, now time.Time) {
	if !rc.liveness.Enabled() || rc.released || s.CopyOf == 0 || s.CopyOf == rc.self {
		return
	}

	rc.checkLease(now) // the state may have brought our first ring, with an inherited last contact
	if direct && rc.liveness.AwaitsConfirmation() {
		rc.liveness.Confirm(s.CopyOf, s.Reclaim.Includes(rc.self) || !rc.sharesRoster(s), now)
		rc.checkFence(now)
	}

	rc.receiveRound(s)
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

	view := rc.view()
	if !view.Majority(view.Reachable) {
		return noMajority
	}
	if p, found := rc.liveness.Unsupporting(view); found {
		return fmt.Sprintf("%s does not support reclaim: it has no allocator, runs Weave Net, or has reclaim disabled", rc.name(p))
	}

	return rc.blockingOwner(view, now)
}

// blockingOwner describes an owner whose ranges will not be reclaimed, or that keeps the voters from being
// elected. It returns "" if there is no such owner.
func (rc *recovery) blockingOwner(view liveness.View, now time.Time) string {
	delay := rc.liveness.Delay(view)
	unfinished := ""

	for _, p := range rc.ring.Owners() {
		since, absent := rc.liveness.AbsentSince(p)
		blocksElection := !rc.roster.Active() && rc.roster.BlocksFirstRoster(p)

		// Only a peer itself announces its role, so an absent owner's role will never be corrected.
		switch {
		case absent && blocksElection:
			return fmt.Sprintf("voters cannot be elected while %s is unreachable; use 'rmpeer' if it is gone for good", rc.name(p))
		case absent && rc.roster.Role(p) == roster.Legacy:
			return fmt.Sprintf("the ranges of %s cannot be reclaimed automatically; use 'rmpeer' if it is gone for good", rc.name(p))
		case absent && now.Sub(since) >= delay && !rc.ring.CanReclaim(p):
			return fmt.Sprintf("the ranges of %s were reclaimed too often; use 'rmpeer'", rc.name(p))
		case blocksElection && rc.roster.Role(p) == roster.Reclaiming:
			unfinished = fmt.Sprintf("%s is waiting for a reclaim that an older release began; "+
				"upgrade all hosts, and use 'rmpeer' for hosts that are gone for good", rc.name(p))
		}
	}

	return unfinished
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
