package ipam

import (
	"fmt"
	"net/netip"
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
//     peer that uses an overlapping universe; see [conflict.Overlaps.Users]. A ring that is in use never
//     waits, so a misconfigured host cannot stop a running cluster.
//  2. A peer that shares its stored ring with other peers keeps that ring in the store until it has a ring
//     over the new universe. A restart with the previous universe therefore undoes a mistake.
//  3. Allocations inside the new universe survive the change. The new ring begins with a hold-down, in
//     which every peer requests these addresses from their new owners, as it does for any [Stray].

// formerState is the stored state of a run with another universe.
type formerState struct {
	wire.SavedState
	outside []netip.Addr // its allocations outside our universe, which exist only in the store
}

// sharedWithOthers reports whether a stored ring, which may be nil, has an owner other than this peer.
func (st *state) sharedWithOthers(r *ring.Ring) bool {
	return r != nil && slices.ContainsFunc(r.Tokens, func(t ring.Token) bool { return t.Peer != st.self })
}

// restoreFormer loads the state that this peer has stored under another universe.
func (c *core) restoreFormer(s wire.SavedState, holdings []Holding) {
	c.log.Warn("address range changed", "stored_range", s.Universe, "range", c.prefix, "addresses", len(holdings))
	c.former = &formerState{SavedState: s}
	for _, h := range holdings {
		if ip := h.Addr.Addr(); !c.prefix.Contains(ip) {
			c.former.outside = append(c.former.outside, ip)
		} else if _, twice := c.allocated.owner(ip); !twice {
			c.put(h.Owner, h.Addr)
		}
	}
	if c.sharedWithOthers(s.Ring) && s.Universe.Overlaps(c.prefix) {
		c.overlaps.AddRing(s.Ring)
		c.unconfirmed = true // Verify waits for a newer copy of that ring
	}
}

// dropFormer makes the next commit replace the state of the former universe. It is called when this peer
// gets its first ring.
func (st *state) dropFormer() {
	if st.former == nil {
		return
	}
	for _, ip := range st.former.outside {
		st.touch(ip) // deletes the allocation, unless it has been adopted or claimed again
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

// hearUniverse records the universe of the peer whose state has arrived. from is 0 if the sender is unknown.
func (c *core) hearUniverse(from peer.Name, s wire.State, now time.Time) {
	sender, theirs := s.Joining.Peer, s.Joining.Universe
	switch {
	case s.Ring != nil:
		sender, theirs = s.CopyOf, s.Ring.Range
	case s.IsQuery():
		return
	case sender == 0:
		// Earlier releases announce no universe. We assume ours, because a peer with the former universe
		// would have the former ring.
		sender, theirs = from, c.universe
	case theirs == c.universe:
		c.merging.clearFault(sender)
	case s.Claims == nil:
		theirs = addr.Range{} // an observer creates no ring, so a misconfigured station must not delay the vote
	default:
		c.merging.noteFault(sender, sender, c.merging.explain(ring.ErrRange, ring.New(theirs)), now)
	}
	if c.ringInUse() {
		return
	}
	c.overlaps.Hear(sender, theirs)
	if s.Ring != nil && theirs != c.universe && theirs.Overlaps(c.universe) {
		c.overlaps.AddRing(s.Ring)
	}
}

// askOverlapping asks the peers that we wait for which universe they have now, because gossip brings only
// the states of our neighbours. A peer that has answered is asked again only by chance, so that the traffic
// does not grow with the square of the cluster's size. That peer tells us when it has been restarted.
func (st *state) askOverlapping() {
	var heard []peer.Name
	for _, u := range st.overlapping() {
		if !st.members.Reachable(u.Peer) {
			continue
		}
		if st.overlaps.Heard(u.Peer) {
			heard = append(heard, u.Peer)
			continue
		}
		st.out.queryAll([]peer.Name{u.Peer})
		st.out.update(u.Peer)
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
	if c.hasRing() && !c.waitsForOverlap {
		c.overlaps = conflict.Overlaps{}
	}
}

// disownedByFormerRing reports whether an address from the former universe lies in another peer's range
// there, for example because our ranges were reclaimed. Only the new ring can decide who keeps it.
func (st *state) disownedByFormerRing(a addr.Addr) bool {
	return !st.hasRing() && st.overlaps.OwnedByOther(a, st.self)
}
