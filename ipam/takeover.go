package ipam

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// collectFor is how long a takeover waits for the rings of other peers.
const collectFor = 3 * time.Second

// takeover moves the ranges of a dead peer to this peer, at the request of the operator. It first
// collects the rings of the other peers, to learn which ranges the dead peer had already given away.
type takeover struct {
	*state
	collection *collection // nil unless rings are being collected
}

type collection struct {
	missing map[peer.Name]struct{} // peers that have not responded yet
	silent  map[peer.Name]struct{} // peers that will not respond
	until   time.Time
	done    chan struct{} // closed when no peer is missing, or when until has passed; nothing changes afterwards
}

// endCollection wakes the calls that are waiting for rings.
func (tk *takeover) endCollection() {
	if tk.collection != nil {
		close(tk.collection.done)
		tk.collection = nil
	}
}

// collectRings asks other peers for their rings, or joins the collection that is in progress.
func (tk *takeover) collectRings(others []peer.Name, now time.Time) *collection {
	if tk.collection != nil {
		return tk.collection
	}
	s := &collection{
		missing: make(map[peer.Name]struct{}), silent: make(map[peer.Name]struct{}),
		until: now.Add(collectFor), done: make(chan struct{}),
	}
	for _, p := range others {
		s.missing[p] = struct{}{}
	}
	tk.collection = s
	tk.out.queryAll(others)
	tk.checkCollection(now)
	return s
}

// collected records that p has sent its ring.
func (tk *takeover) collected(p peer.Name, now time.Time) {
	if tk.collection != nil {
		delete(tk.collection.missing, p)
		tk.checkCollection(now)
	}
}

// noAnswer records that p cannot be asked for its ring, or has left the mesh.
func (tk *takeover) noAnswer(p peer.Name, now time.Time) {
	if s := tk.collection; s != nil {
		if _, missing := s.missing[p]; missing {
			s.silent[p] = struct{}{}
		}
		tk.collected(p, now)
	}
}

// checkCollection ends the collection if it is complete or has timed out.
func (tk *takeover) checkCollection(now time.Time) {
	s := tk.collection
	if s == nil || len(s.missing) > 0 && now.Before(s.until) {
		return
	}
	maps.Copy(s.silent, s.missing)
	tk.endCollection()
}

// warnOfMissingRings logs the surviving peers that did not respond during a collection.
func (tk *takeover) warnOfMissingRings(silent []peer.Name) {
	if len(silent) > 0 {
		tk.log.Warn("some peers did not send their ring before the takeover; ranges that the dead peer granted to them may be lost",
			"peers", tk.names(silent))
	}
}

// takeUnreachable calls take for each unreachable owner, voter and claimant.
func (tk *takeover) takeUnreachable(reachable []peer.Name, now time.Time) (total uint64, err error) {
	gone := slices.Concat(tk.ring.Owners(), tk.roster.Voters())
	for _, d := range tk.disputes {
		gone = append(gone, d.Theirs.Peer)
	}
	for _, r := range tk.overlaps.Rings() {
		gone = append(gone, r.Owners()...)
	}
	slices.Sort(gone)
	gone = slices.DeleteFunc(slices.Compact(gone), tk.known)

	inEpoch := tk.mayBeginEpoch(gone...)
	for _, p := range gone {
		n, err := tk.remove(p, inEpoch, reachable, now)
		if err != nil {
			return total, err
		}
		total = sumUp(total, n)
	}
	return total, nil
}

// take removes a dead peer, and returns the number of free addresses gained.
func (tk *takeover) take(gone peer.Name, reachable []peer.Name, now time.Time) (uint64, error) {
	return tk.remove(gone, tk.mayBeginEpoch(gone), reachable, now)
}

// mayBeginEpoch reports whether the ranges of the given peers may move to a new epoch, as in a reclaim. All
// later owners then use the addresses of those peers last.
func (tk *takeover) mayBeginEpoch(gone ...peer.Name) bool {
	view := tk.view()
	if !tk.roster.Active() || tk.liveness.Delay(view) == 0 {
		return false // some peer may be Weave Net, which knows no epochs
	}

	// The epoch would override a reclaim by a majority beyond a partition.
	mayBeRunning := func(p peer.Name) bool { return !tk.known(p) && !slices.Contains(gone, p) }
	return view.ReachesMajority() || !slices.ContainsFunc(tk.ring.Owners(), mayBeRunning)
}

// remove implements take. inEpoch is the result of mayBeginEpoch.
func (tk *takeover) remove(gone peer.Name, inEpoch bool, reachable []peer.Name, now time.Time) (uint64, error) {
	if gone != tk.self && tk.overlaps.Owns(gone) {
		if tk.members.Reachable(gone) {
			return 0, fmt.Errorf("ipam: take over %s: %w", tk.name(gone), ErrReachable)
		}
		tk.overlaps.Remove(gone, tk.self) // the next tick resumes the work that has waited for it
		tk.announce()
		tk.out.broadcast = true
	}
	if gone == tk.self || !tk.hasRing() {
		return 0, nil
	}
	if tk.released {
		return 0, fmt.Errorf("ipam: take over %s: %w", tk.name(gone), ErrReleased)
	}
	if tk.members.Reachable(gone) {
		return 0, fmt.Errorf("ipam: take over %s: %w", tk.name(gone), ErrReachable)
	}

	if tk.roster.Remove(gone) {
		tk.announce()
		tk.out.broadcast = true
	}
	n := tk.takeRanges(gone, inEpoch, reachable, now)
	tk.overrideLostMajority()

	return n, nil
}

// overrideLostMajority ends the votes of the removed peers without a ballot, once the operator has removed
// every peer that is missing. Until then, the other missing peers may be running beyond a partition, and may
// have the majority there.
func (tk *takeover) overrideLostMajority() {
	view := tk.view()
	if view.ReachesMajority() && tk.liveness.HasMajority() { // the latter is false if the ballots have stalled
		return
	}

	missing := slices.DeleteFunc(slices.Concat(view.Voters, tk.ring.Owners()), tk.known)
	for _, p := range missing {
		if tk.ring.HasOwner(p) || !tk.roster.Removed(p) {
			return
		}
	}

	for _, p := range missing {
		tk.log.Warn("majority lost; vote of a removed peer ended without a ballot", "peer", tk.name(p))
		tk.resign(p)
	}
	tk.forgetNicknames()
}

// takeRanges moves the ranges and settles the disputes of a dead peer, and returns the number of free addresses gained.
func (tk *takeover) takeRanges(gone peer.Name, inEpoch bool, reachable []peer.Name, now time.Time) uint64 {
	before := tk.free.Len()
	won := tk.winDisputes(gone, func(v uint32) uint32 { return max(v, v+ring.DisputeStep) }) // the sum may overflow
	next, moved := tk.ring.Transfer(gone, tk.self)
	if (inEpoch || tk.roster.IsReclaiming(gone)) && tk.ring.CanReclaim(gone) {
		next, moved = tk.ring.Reclaim(gone, tk.self, 2) // an open ballot must not undo the takeover
	}
	if len(moved) == 0 && !won {
		return 0
	}
	tk.changeRing(next)
	n := tk.free.Len().Sub(before).Uint64()
	tk.forgetNicknames()
	tk.out.broadcast = true
	tk.log.Info("address ranges taken over", "peer", gone, "addresses", n)
	tk.holdDown.BeginBrief(reachable, now)
	tk.wake(now)
	return n
}
