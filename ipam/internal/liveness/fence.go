package liveness

import (
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// briefPatience is long enough for a host that has just started to connect to all running voters.
	briefPatience = 30 * time.Second
	// intactPatience is how long a peer with an intact store stays fenced without a majority. The
	// allocator makes its first observation 5 s after its start, and checks the fence every 5 s, so
	// the fence ends within 30 s of the start.
	intactPatience = 19 * time.Second
)

// FenceResult is the result of [Tracker.CheckFence].
type FenceResult uint8

const (
	// FenceHolds means that nothing has changed: a fenced peer is still fenced.
	FenceHolds FenceResult = iota
	// FenceConfirmed means that a majority has confirmed the ring.
	FenceConfirmed
	// FenceAbandoned means that no majority has been reachable for some time. The peer is now
	// cut off, and uses its ranges again. Otherwise the survivors of a cluster that has lost most
	// of its peers could never allocate another address.
	FenceAbandoned
	// LeaseRenewed means that a majority has confirmed the ring of a peer that was not fenced.
	LeaseRenewed
	// ReturnAbandoned means that a peer whose fence was abandoned earlier is no longer
	// [Tracker.Returning].
	ReturnAbandoned
)

// SetCutOff marks the peer as cut off. It is called at startup if the previous run was cut off.
func (t *Tracker) SetCutOff() { t.cutOff = true }

// Fence makes this peer wait until a majority has confirmed its ring.
func (t *Tracker) Fence(now time.Time) {
	t.fenced = true
	t.returning = true
	t.confirmed = make(map[peer.Name]time.Time)
	t.isolated = now
}

// Returning reports whether this peer was fenced, and still expects a majority to appear. That can
// outlast the fence, because the other hosts or the network may need some minutes to start.
func (t *Tracker) Returning() bool { return t.returning }

// Unfence lifts the fence and renews the lease.
func (t *Tracker) Unfence(now time.Time) {
	t.fenced, t.cutOff, t.assumed, t.confirmed = false, false, false, nil
	t.returning = false
	t.contact, t.stored = now, now
}

// AwaitsConfirmation reports whether this peer is collecting confirmations of its ring.
func (t *Tracker) AwaitsConfirmation() bool { return t.confirmed != nil }

// Confirm records that we have merged the current ring of p. The ring does not count as a
// confirmation if reclaimsUs is set, which means that p has proposed or promised to reclaim our
// ranges. That reclaim may still be committed, or may have been committed without p's knowledge.
func (t *Tracker) Confirm(p peer.Name, reclaimsUs bool, now time.Time) {
	if !t.AwaitsConfirmation() {
		return
	}
	delete(t.confirmed, p)
	if !reclaimsUs {
		t.confirmed[p] = now
	}
}

// ForgetConfirmations discards the confirmations so far. They apply only to the roster and to the ranges
// that we had when they arrived.
func (t *Tracker) ForgetConfirmations() { clear(t.confirmed) }

// CheckFence lifts the fence if a majority, including this peer, has recently confirmed the ring,
// or if no majority has been reachable for some time. While the fence holds, ask lists the
// peers to ask for their rings.
func (t *Tracker) CheckFence(v View, now time.Time) (result FenceResult, ask []peer.Name) {
	if t.returning && !t.HasMajority() {
		return t.awaitMajority(v, now), nil
	}
	if !t.fenced {
		return t.renewEarly(v, now)
	}

	t.isolated = now
	if !t.MajorityFor(confirmAfter, now) {
		return FenceHolds, nil
	}
	return t.countConfirmations(v, FenceConfirmed, now)
}

// awaitMajority decides how a returning peer continues while it reaches no majority.
func (t *Tracker) awaitMajority(v View, now time.Time) FenceResult {
	waited := now.Sub(t.isolated)
	t.returning = waited < t.patience(v)

	// An intact store lists every address that this host has allocated, and the wait would end with
	// the use of those addresses anyway. A stale store is known to be wrong, so it waits for longer.
	trustsStore := !v.StaleStore && waited >= intactPatience

	switch {
	case t.fenced && (trustsStore || !t.returning):
		t.fenced = false
		t.cutOff = true
		t.confirmed = nil
		return FenceAbandoned

	case !t.returning:
		return ReturnAbandoned
	}
	return FenceHolds
}

// patience returns how long a returning peer waits for a majority to become reachable. If most owners are here
// but the voters are not, the voters were probably the last hosts to be shut down, and are still off.
func (t *Tracker) patience(v View) time.Duration {
	if len(v.Voters) > 0 && v.reachesMostOwners() {
		return min(t.settle, briefPatience)
	}

	return t.settle
}

// renewEarly renews a lease that is half over by confirmations, without waiting for the settle time. If hosts
// join or restart more often than that, they would otherwise pass on one last contact until it has expired.
func (t *Tracker) renewEarly(v View, now time.Time) (result FenceResult, ask []peer.Name) {
	if t.steady || t.cutOff || !t.HasMajority() || len(v.Voters) == 0 || now.Sub(t.contact) < t.lease(v)/2 {
		t.confirmed = nil
		return FenceHolds, nil
	}
	if t.confirmed == nil {
		t.confirmed = make(map[peer.Name]time.Time)
	}
	return t.countConfirmations(v, LeaseRenewed, now)
}

// countConfirmations renews the lease and returns success if a majority has confirmed the ring. Otherwise
// it returns the peers to ask.
func (t *Tracker) countConfirmations(v View, success FenceResult, now time.Time) (result FenceResult, ask []peer.Name) {
	recent := func(p peer.Name) bool { return v.Reachable(p) && now.Sub(t.confirmed[p]) < t.settle/2 }
	if !v.Unsettled && v.Majority(func(p peer.Name) bool { return p == v.Self || recent(p) }) {
		t.Unfence(now)
		t.steady = t.steady || len(v.Voters) > 0 // we know the current roster
		return success, nil
	}
	for _, p := range v.Members.Names() {
		if p != v.Self && !recent(p) && (len(v.Voters) == 0 || slices.Contains(v.Voters, p)) {
			ask = append(ask, p)
		}
	}
	return FenceHolds, ask
}
