// Package liveness tracks how long each owner of address space has been unreachable, and whether
// the local peer has itself lost contact with a majority. Package roster defines the terms, and
// explains how they prevent duplicate addresses.
//
// The package is a failure detector combined with a lease. Other peers may reclaim the ranges of a
// peer that they have not reached for the whole reclaim delay. Each peer therefore holds its ranges
// on a lease of half the shortest delay, and renews the lease for as long as it can reach a
// majority. The time of the last renewal is called the last contact. A peer is in one of three
// states:
//
//   - In contact. The lease is valid, so no other peer can have reclaimed the ranges.
//   - Cut off. The lease has expired. The peer still allocates addresses and grants ranges, and the
//     recipients become cut off too.
//   - Fenced. The peer was cut off and has reached a majority again, or its lease expired while it
//     was stopped or suspended. It does not use its ranges until a majority has sent it their
//     rings, which would show a reclaim. It is then in contact again. If no majority is reachable,
//     the peer becomes cut off within half a minute. A peer whose store is lost or stale waits for the
//     settle time instead, which is at most ten minutes ([Tracker.Settle]), unless it reaches most owners.
//
// The package does no I/O and has no clock. Callers pass the wall-clock time, because the monotonic
// clock stops while the machine is suspended.
package liveness

import (
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxSettle is the upper limit of [Tracker.Settle].
	maxSettle = 10 * time.Minute
	// MaxPause is the longest expected gap between two observations. A longer gap means that the
	// machine was suspended, so the earlier observations are discarded.
	MaxPause = 20 * time.Second
	// confirmAfter is how long a majority must be reachable before a fenced peer asks it for its rings.
	// It is just below the allocator's tick of 5 s, so that the jitter of timers does not cost another tick.
	confirmAfter = 4500 * time.Millisecond
	// minStall is the lower limit of the time after which a ballot counts as stalled. It leaves time for
	// several proposers to take their turns.
	minStall = time.Minute
)

// A Tracker records which owners are unreachable, and the state of the local peer's lease. A
// Tracker with a delay of 0 is disabled. It is not safe for concurrent use.
type Tracker struct {
	delay  time.Duration               // our reclaim delay
	settle time.Duration               // see Settle
	delays map[peer.Name]time.Duration // the reclaim delays of the other peers that support reclaim
	leaf   bool                        // see SetLeaf

	observed time.Time               // when Observe was last called
	absent   map[peer.Name]time.Time // when each unreachable owner was first found unreachable

	majority time.Time // since when a majority has been reachable; zero if there is no majority
	minority time.Time // since when no majority has been reachable; zero if there is a majority
	steady   bool      // we have exchanged rings with the majority: it has been reachable for settle, or has confirmed our ring
	contact  time.Time // the last contact, from which the lease runs
	stored   time.Time // the value of contact in the store
	assumed  bool      // the real last contact is unknown; see AssumeAway

	unsettled  time.Time // since when a reachable majority has left the roster unsettled, or zero
	generation uint64    // of that roster

	cutOff    bool
	fenced    bool
	returning bool                    // see Returning; it is always set while fenced is set
	confirmed map[peer.Name]time.Time // when each peer last confirmed our ring; nil unless we collect confirmations
	isolated  time.Time               // while returning: since when no majority has been reachable
}

// Effects lists the actions that the caller must carry out after a call.
type Effects struct {
	Announce bool // gossip the new results of [Tracker.Delays] and [Tracker.ContactToAnnounce]
	Store    bool // store the last contact
	CutOff   bool // this peer has just become cut off
	Returned bool // fence this peer; it has reached a majority or resumed after its lease expired
}

// New returns a Tracker with the given reclaim delay. A delay of 0 disables the Tracker.
func New(delay time.Duration) *Tracker {
	return &Tracker{delay: delay, settle: min(delay/8, maxSettle)}
}

// SetLeaf tells the Tracker that anti-entropy reaches this peer only every five minutes. If the settle time
// does not cover two such rounds, the peer might renew its lease without knowing that it is listed as absent.
// It then renews the lease only when the voters have confirmed its ring.
func (t *Tracker) SetLeaf() { t.leaf = true }

// Enabled reports whether unreachable peers are reclaimed at all.
func (t *Tracker) Enabled() bool { return t.delay > 0 }

// OwnDelay returns the reclaim delay of this peer.
func (t *Tracker) OwnDelay() time.Duration { return t.delay }

// Settle returns the time that is allowed for a ring to spread among peers that can reach each
// other. It is an eighth of the delay, but at most ten minutes.
func (t *Tracker) Settle() time.Duration { return t.settle }

// CutOff reports whether this peer's lease has expired, so that other peers may soon reclaim its
// ranges or may have done so already.
func (t *Tracker) CutOff() bool { return t.cutOff }

// Fenced reports whether this peer waits for a majority to confirm its ring.
func (t *Tracker) Fenced() bool { return t.fenced }

// Contact returns the last contact, which is when the lease was last renewed.
func (t *Tracker) Contact() time.Time { return t.contact }

// HasMajority reports whether a majority is reachable.
func (t *Tracker) HasMajority() bool { return !t.majority.IsZero() }

// MajorityFor reports whether a majority has been reachable for at least d.
func (t *Tracker) MajorityFor(d time.Duration, now time.Time) bool {
	return t.HasMajority() && now.Sub(t.majority) >= d
}

// MajorityLost reports whether this peer has been without a majority for longer than a restart or a
// brief partition would explain.
func (t *Tracker) MajorityLost(v View, now time.Time) bool {
	if t.minority.IsZero() || !t.reclaimable(v) {
		return false
	}

	// The lease of a returning peer may have expired only because the peer was switched off.
	return (t.cutOff && !t.returning) || now.Sub(t.minority) >= t.settle
}

// AbsentSince returns when an owner was first found unreachable. ok is false if the owner was
// reachable at the last observation, or has sent a message since.
func (t *Tracker) AbsentSince(p peer.Name) (since time.Time, ok bool) {
	since, ok = t.absent[p]
	return since, ok
}

// MarkSeen restarts the absence of a peer from which a message has arrived. Even a brief connection
// counts, because the peer may have received our ring over it and may rely on that.
func (t *Tracker) MarkSeen(p peer.Name) { delete(t.absent, p) }

// Restore loads the last contact and the delays that a previous run has stored.
func (t *Tracker) Restore(contact time.Time, delays map[peer.Name]time.Duration) {
	t.contact, t.delays = contact, delays
}

// Start is called when the allocator starts. If no last contact was stored, the lease begins now.
func (t *Tracker) Start(now time.Time) {
	t.isolated = now
	if t.contact.IsZero() {
		t.contact = now.Round(0) // a range that we get from now on cannot have been reclaimed earlier
	}
}

// ResetContact renews the lease without a majority. It is for a peer that has no ranges yet.
func (t *Tracker) ResetContact(now time.Time) { t.contact = now }

// Observe updates the set of unreachable owners, and then calls [Tracker.UpdateContact]. It must be
// called every few seconds.
func (t *Tracker) Observe(v View, reliable bool, now time.Time) Effects {
	suspended, wasSteady := t.Suspended(now), false
	if t.absent == nil || suspended || now.Before(t.observed) {
		t.absent, t.isolated = make(map[peer.Name]time.Time), now
		t.majority, t.minority, t.unsettled = time.Time{}, time.Time{}, time.Time{}
		wasSteady, t.steady = t.steady, false
	}
	t.observed = now
	absent := make(map[peer.Name]time.Time)
	for _, p := range v.Ring.Owners() {
		if v.Reachable(p) {
			continue
		}
		absent[p] = now
		if since, ok := t.absent[p]; ok {
			absent[p] = since
		}
	}
	t.absent = absent
	fx := t.UpdateContact(v, reliable, now)
	fx.Announce = fx.Announce || wasSteady
	fx.Returned = fx.Returned || suspended && fx.CutOff && !t.fenced // as after a restart
	return fx
}

// Suspended reports whether the machine was suspended since the last observation.
func (t *Tracker) Suspended(now time.Time) bool {
	return !t.observed.IsZero() && now.Sub(t.observed) > MaxPause
}

// UpdateContact records whether a majority is reachable, and renews or expires the lease. The lease
// is renewed only after a majority has been reachable for the settle time, because a shorter
// contact may not have told us of a reclaim. reliable is false if the caller has its own reason to
// doubt the ring, which prevents the renewal too.
func (t *Tracker) UpdateContact(v View, reliable bool, now time.Time) (fx Effects) {
	t.updateMajority(v, now)
	steady := t.MajorityFor(t.settle, now) || t.steady && t.HasMajority() && len(v.Voters) > 0
	if t.leaf && t.settle < maxSettle && len(v.Voters) > 0 {
		steady = false
	}

	switch {
	case t.contact.After(now) && (t.fenced || t.cutOff):
		// The clock is behind, so the absence may have had any length. The lease must count as
		// expired, or the peer would not verify its ring when it reaches a majority.
		t.contact = now.Add(-t.lease(v))
	case t.contact.After(now): // the clock was set back
		t.contact = now
	case steady && reliable && !v.Unsettled && !t.fenced && !t.cutOff:
		t.contact = now
		if now.Sub(t.stored) >= t.lease(v)/4 || now.Before(t.stored) {
			t.stored, fx.Store = now, true
		}
	}
	if steady != t.steady {
		t.steady, fx.Announce = steady, true
	}
	if cutOff := (t.assumed || now.Sub(t.contact) >= t.lease(v)) && t.reclaimable(v); cutOff != t.cutOff {
		t.cutOff, fx.CutOff, fx.Announce = cutOff, cutOff, true
	}
	fx.Returned = t.cutOff && !t.fenced && t.HasMajority()
	return fx
}

// updateMajority records whether a majority is reachable. Voters that cannot settle the roster, for
// example because their disks are full, count as no majority. Otherwise they would keep this peer fenced.
func (t *Tracker) updateMajority(v View, now time.Time) {
	reachable := v.ReachesMajority()
	switch {
	case !reachable || !v.Unsettled:
		t.unsettled = time.Time{}
	case t.unsettled.IsZero() || t.generation != v.Generation:
		t.unsettled, t.generation = now, v.Generation
	}
	stalled := !t.unsettled.IsZero() && now.Sub(t.unsettled) >= max(t.settle, minStall)
	switch has := reachable && !stalled; {
	case has && t.majority.IsZero():
		t.majority, t.minority = now, time.Time{}
	case !has && t.minority.IsZero():
		t.majority, t.minority = time.Time{}, now
	}
}

// reclaimable reports whether any other peer could reclaim our ranges. That requires another voter, or
// a peer that supports reclaim and a ring that is shared with other peers.
func (t *Tracker) reclaimable(v View) bool {
	return len(t.delays) > 0 && v.Shared() || slices.ContainsFunc(v.Voters, func(p peer.Name) bool { return p != v.Self })
}

// MayHaveExpired is a cheap test for whether [Tracker.UpdateContact] would find the lease expired.
func (t *Tracker) MayHaveExpired(now time.Time) bool {
	return t.Enabled() && !t.contact.IsZero() && now.Sub(t.contact) >= t.delay/2
}

// WasAway reports whether the lease expired while this peer was not running, or whether the clock
// was set back so that we cannot tell. It returns false if no last contact was stored.
func (t *Tracker) WasAway(v View, now time.Time) bool {
	if !t.Enabled() || t.contact.IsZero() || !t.reclaimable(v) {
		return false
	}
	return now.Sub(t.contact) >= t.lease(v) || now.Before(t.contact)
}

// AssumeAway treats the lease as expired. It is for a peer that has lost its store, and with it the
// last contact. The assumed time is not announced, because every program that restarts without a
// store would otherwise cut off its neighbours. See also [Tracker.MayTransfer].
func (t *Tracker) AssumeAway(v View, now time.Time) {
	t.contact, t.assumed = now.Add(-t.lease(v)), true
}

// MayTransfer reports whether this peer may hand its ranges to another peer. After AssumeAway, that
// requires a reachable majority. Otherwise the recipient would use the ranges under its own, more
// recent lease, although they may have been reclaimed.
func (t *Tracker) MayTransfer(v View) bool { return !t.assumed || v.Majority(v.Reachable) }

// Granted is called after this peer has given away a range. The recipient must inherit even an assumed
// last contact, which is therefore announced from now on.
func (t *Tracker) Granted() (fx Effects) {
	if t.assumed && t.cutOff {
		t.assumed, fx.Announce = false, true
	}
	return fx
}

// ContactToAnnounce returns the last contact if other peers should adopt it with
// [Tracker.InheritContact], and otherwise the zero time.
func (t *Tracker) ContactToAnnounce() time.Time {
	if !t.Enabled() || t.fenced || t.steady || t.assumed {
		return time.Time{}
	}
	return t.contact
}

// InheritContact adopts another peer's last contact if it is earlier than ours, unless we are
// fenced or in steady contact with a majority. All peers in a minority thereby use the earliest
// last contact among them, so passing a range from one peer to another cannot extend the lease on
// that range.
func (t *Tracker) InheritContact(received time.Time) (fx Effects) {
	if !t.Enabled() || t.fenced || t.steady || !received.Before(t.contact) {
		return fx
	}
	t.contact, fx.Announce = received, true
	return fx
}

// Delays returns all known reclaim delays, ours included; nil if the Tracker is disabled.
func (t *Tracker) Delays(self peer.Name) map[peer.Name]time.Duration {
	if !t.Enabled() {
		return nil
	}
	out := maps.Clone(t.delays)
	if out == nil {
		out = make(map[peer.Name]time.Duration, 1)
	}
	out[self] = t.delay
	return out
}

// StoredDelays returns the reclaim delays of other peers, for [Tracker.Restore]. The caller must
// not modify the map.
func (t *Tracker) StoredDelays() map[peer.Name]time.Duration { return t.delays }
