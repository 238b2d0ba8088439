package ipam

import (
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// This file handles peers whose universes differ, by mistake or because the operator is changing the range
// host by host. It maintains these invariants:
//
//  1. A peer neither creates a ring nor allocates a workload the first address of a ring while it knows a
//     peer that uses an overlapping universe; see [conflict.Overlaps.Users]. It announces the overlapping
//     ring, so that new peers wait too, and it ignores rings that were created without waiting; see
//     [core.admitRing]. A ring that is in use never waits, so a misconfigured host cannot stop a running
//     cluster.
//  2. A peer that shares its stored ring with other peers keeps that ring in the store until it has a ring
//     over the new universe. A restart with the previous universe therefore undoes a mistake.
//  3. Allocations inside the new universe survive the change. The new ring begins with a hold-down, in
//     which every peer requests these addresses from their new owners, as it does for any [Stray].

// formerState is the stored state of a run with another universe.
type formerState struct {
	stored        // with only the allocations outside our universe, which exist nowhere else in memory
	overlaps bool // other peers share its ring, and that ring overlaps our universe
}

// restoreFormer loads the state that this peer has stored under another universe.
func (c *core) restoreFormer(s stored) {
	c.log.Warn("address range changed", "stored_range", s.Universe, "range", c.prefix, "addresses", len(s.holdings))
	c.former = &formerState{stored: stored{SavedState: s.SavedState}}
	for _, h := range s.holdings {
		if ip := h.Addr.Addr(); !c.prefix.Contains(ip) {
			c.former.holdings = append(c.former.holdings, h)
		} else if _, twice := c.allocated.owner(ip); !twice {
			c.put(h.Owner, h.Addr)
		}
	}
	if s.isShared() && s.Universe.Overlaps(c.prefix) {
		c.former.overlaps = true
		c.overlaps.AddRing(s.Ring)
		c.unconfirmed = true // Verify waits for a newer copy of that ring
	}
}

// dropFormer makes the next commit replace the state of the former universe, and set aside what the new
// state lacks. It is called when this peer gets its first ring.
func (st *state) dropFormer() {
	if st.former == nil {
		return
	}

	st.former.Aside = st.aside
	st.aside = st.former.asideFor(st.self, st.prefix).trimmed()
	for _, h := range st.former.holdings {
		st.touch(h.Addr.Addr()) // deletes the allocation, unless it has been adopted or claimed again
	}

	st.former, st.unconfirmed = nil, false
	st.reportFree(false) // the allocations inside the universe are in use already
}

// ringInUse reports whether a workload has an address from our ring, on this peer or, as far as the tokens
// tell, on another peer.
func (st *state) ringInUse() bool {
	return st.hasRing() && (!st.idle() || st.ring.InUse())
}

// overlapping returns the peers that invariant 1 makes us wait for.
func (st *state) overlapping() []conflict.User {
	if st.hasRing() && !st.overlaps.HasRing() || st.ringInUse() {
		return nil
	}
	return st.overlaps.Users(st.view())
}

// describeOverlap names the peers that we wait for, both universes and the remedy.
func (st *state) describeOverlap(users []conflict.User) string {
	var names []peer.Name
	for _, u := range users {
		if u.Universe == users[0].Universe {
			names = append(names, u.Peer)
		}
	}
	return fmt.Sprintf("this host's address range %v overlaps the range %s of the peers %v; give all hosts the same range, and use 'rmpeer' for dead peers",
		st.prefix, prefixString(users[0].Universe), st.names(names))
}

// learnUniverse records the universe of the peer whose state has arrived. from is 0 if the sender is unknown.
func (c *core) learnUniverse(from peer.Name, s wire.State, now time.Time) {
	sender, theirs := s.Joining.Peer, s.Joining.Universe
	switch {
	case s.Ring != nil:
		sender, theirs = s.CopyOf, s.Ring.Range
	case s.IsQuery():
		return
	case sender == 0:
		// Weave Net announces no universe. We assume ours, because a peer with the former universe
		// would have the former ring.
		sender, theirs = from, c.universe
	case theirs == c.universe:
		c.merging.clearFault(sender)
	case s.Claims == nil:
		theirs = addr.Range{} // an observer creates no ring, so a misconfigured station must not delay the vote
	default:
		c.merging.noteFault(sender, sender, theirs, c.merging.explain(ring.ErrRange, ring.New(theirs)), now)
	}
	if c.ringInUse() {
		return
	}
	c.overlaps.SetUniverse(sender, theirs)
	known := c.overlaps.Rings()
	c.addOverlapping(append(slices.Clip(s.Former), s.Ring))
	if !slices.Equal(known, c.overlaps.Rings()) {
		c.announce()
	}
	// A new peer may not be our neighbour, and must learn of the overlap before its vote ends.
	if from != 0 && s.Ring == nil && s.Joining.Universe == c.universe && len(s.Former) == 0 && c.overlaps.HasRing() {
		c.out.update(from)
	}
}

// addOverlapping records the rings over another universe that overlaps ours. It skips nil entries.
func (st *state) addOverlapping(rings []*ring.Ring) {
	for _, r := range rings {
		if r != nil && r.Range != st.universe && r.Range.Overlaps(st.universe) {
			st.overlaps.AddRing(r)
		}
	}
}

// admitRing reports whether the ring in s may be merged. A waiting peer does not take just any ring as its first
// ring, because a new host that was started alone has created its ring without knowing of the overlap.
//
// However, the wait may have ended elsewhere for reasons that we do not know: the operator has
// removed an owner there, or an owner has announced our universe and has stopped since. An owner of
// the overlapping ring gets a new ring only after its wait has ended, so its ring ends our wait for
// unreachable peers too. We can ask the reachable peers ourselves.
func (c *core) admitRing(s wire.State, now time.Time) bool {
	if c.hasRing() || !c.overlaps.HasRing() || s.Ring.Range != c.universe || s.Ring.Check() != nil {
		return true
	}
	users := c.overlapping()
	moving := c.former != nil && c.former.overlaps && slices.ContainsFunc(c.overlaps.Rings(), (*ring.Ring).InUse)
	reachable := func(u conflict.User) bool { return c.members.Reachable(u.Peer) }
	switch {
	case len(users) == 0:
		return true
	case s.Ring.InUse() && !moving:
		return true // we are joining a running cluster, which a misconfigured host must not prevent
	case c.overlaps.Owns(s.CopyOf) && len(s.Former) == 0 && !conflict.Unused(s.Ring) && !slices.ContainsFunc(users, reachable):
		// The test for an unused ring excludes an owner that has lost its store and was started alone.
		c.endOverlap(now)
		return true
	}
	c.merging.clearFault(s.CopyOf) // the sender has our universe now
	return false
}

// holdDownDue reports whether we have a ring, but have not begun the hold-down of invariant 3 yet. The wait
// can end at any moment, for example when a peer becomes reachable, and checkOverlap notices that later.
func (st *state) holdDownDue() bool { return st.hasRing() && st.overlaps.HasRing() }

// endOverlap forgets the overlapping rings, and gives their owners time to claim their addresses.
func (st *state) endOverlap(now time.Time) {
	if st.overlaps.HasRing() {
		st.holdDown.BeginLong(st.members.Names(), now)
		st.ended = st.overlaps
		st.announce()
	}
	st.overlaps = conflict.Overlaps{}
}

// yields reports whether we give up a replaceable address, because it was the requester's address in the
// former ring. A new host that was started alone has taken the first address of the universe, which is
// usually the name server of another host's workloads.
func (st *state) yields(to peer.Name, a addr.Addr) bool {
	if !st.holdDown.Active() || st.replaceable == nil || !st.isUsable(a) || !st.ended.OwnedBy(a, to) {
		return false
	}
	owner, ok := st.allocated.owner(a.Netip(st.is4()))
	return ok && st.replaceable(owner)
}

// askOverlapping asks the peers that we wait for which universe they have now, because gossip brings only
// the states of our neighbours. A peer that has answered is asked again only by chance, so that the traffic
// does not grow with the square of the cluster's size. That peer tells us when it has been restarted.
// If we wait only for unreachable peers, we ask another owner, whose wait may have ended; see admitRing.
func (st *state) askOverlapping() {
	var heard []peer.Name
	users := st.overlapping()
	for _, u := range users {
		if !st.members.Reachable(u.Peer) {
			continue
		}
		if st.overlaps.HasUniverse(u.Peer) {
			heard = append(heard, u.Peer)
			continue
		}
		st.out.queryAll([]peer.Name{u.Peer})
		st.out.update(u.Peer)
	}
	if len(users) > 0 && len(heard) == 0 {
		heard = slices.DeleteFunc(st.members.Names(), func(p peer.Name) bool { return p == st.self || !st.overlaps.Owns(p) })
	}
	if len(heard) > 0 {
		st.out.queryAll([]peer.Name{heard[st.rand.IntN(len(heard))]})
	}
}

// checkOverlap logs when a wait begins or ends, and resumes the work that has waited.
func (c *core) checkOverlap(now time.Time) {
	users, waited := c.overlapping(), c.waitsForOverlap
	switch c.waitsForOverlap = len(users) > 0; {
	case c.waitsForOverlap && !waited:
		c.log.Warn("allocation paused: overlapping address ranges", "range", c.prefix,
			"other_range", prefixString(users[0].Universe), "peer", c.name(users[0].Peer))
	case !c.waitsForOverlap && waited:
		c.log.Info("address ranges no longer overlap", "range", c.prefix)
		c.boot.useSeeds(now)
		if c.overlaps.HasRing() {
			c.boot.startVote(now) // the addresses from the former ring need a ring that protects them
		}
		c.requests.retry(now)
		c.ownership.request(now)
	}
	if !c.holdDown.Active() {
		c.ended = conflict.Overlaps{}
	}
	if c.hasRing() && !c.waitsForOverlap {
		c.endOverlap(now)
	}
}

// disownedByFormerRing reports whether an address from the former universe lies in another peer's range
// there, for example because our ranges were reclaimed. Only the new ring can decide who keeps it.
func (st *state) disownedByFormerRing(a addr.Addr) bool {
	return !st.hasRing() && st.overlaps.OwnedByOther(a, st.self)
}
