package ipam

import (
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// requested answers a peer that asks for a range, or for a single address (section 2.7).
func (c *core) requested(from peer.Name, want addr.Range, now time.Time) {
	if c.blocked(blocksDonation) != 0 || from == c.self || c.reclaimer.Announcement().Includes(from) {
		return // a peer that is being reclaimed must not get a majority by our ranges
	}
	single := want.Size() == addr.From64(1)
	if single {
		c.holdDown.AddressRequested(from, now)
	} else if c.holdDown.Active() {
		return // the peer would allocate addresses that others are about to ask for
	}
	if single && c.ring.Owner(want.Start) == from {
		c.out.update(from) // it owns the address already, and has not received that ring: the request was repeated
		return
	}
	gift, ok := c.donation(from, want.Intersect(c.universe))
	if hosts := want.Hosts(); !single && !gift.Overlaps(hosts) { // no host can use the rest: it would pass from peer to peer for ever
		gift, ok = c.donation(from, hosts.Intersect(c.universe))
	}
	gift, ok = c.grantable(from, gift), ok && !c.untraceable(from)
	if !ok && single && c.concedes(from, want) {
		gift, ok = want, true
	}
	if ok {
		next, err := c.ring.Grant(c.self, from, gift)
		if ok = err == nil; ok {
			c.changeRing(next)
			c.out.broadcast = true
			c.out.update(from)
		}
	}
	if !ok {
		c.reportFree(true) // so that the peer learns where not to ask
		c.out.deny(from, want)
	}
}

// concedes reports whether an address in dispute, which is not in use here, is to be granted to the rival.
func (c *core) concedes(rival peer.Name, want addr.Range) bool {
	return !c.taken.Contains(want.Start) && c.ring.Owner(want.Start) == c.self && c.disputes.Covers(rival, want)
}

// donation picks the part of want to give to a peer. Peers of Weave Net 2.8 do not get ranges that were reclaimed: the tokens
// by which they would give away parts of them have no epoch, and would be void.
func (c *core) donation(to peer.Name, want addr.Range) (gift addr.Range, ok bool) {
	ranges := c.ring.Ranges()
	reclaimed := func(p ring.OwnedRange) bool { return p.Peer == c.self && p.Reclaimed() }
	if c.supportsEpochs(to) || !slices.ContainsFunc(ranges, reclaimed) {
		return c.free.Donation(want)
	}
	for _, p := range ranges {
		if p.Peer == c.self && !p.Reclaimed() && !ok {
			gift, ok = c.free.Donation(want.Intersect(p.Range))
		}
	}
	return gift, ok
}

// supportsEpochs reports whether a peer is known not to be one of Weave Net 2.8.
func (c *core) supportsEpochs(p peer.Name) bool {
	return c.merger.Supports(p) || c.liveness.Supports(p) || !c.is4()
}

// denied follows a peer's answer that it gives nothing of want.
func (c *core) denied(from peer.Name, want addr.Range, now time.Time) {
	delete(c.waiting.asked, from)
	c.failClaims(from, want, nil)
	c.loseUnverified(from, want)
	if want.Size() != addr.From64(1) {
		c.waiting.deny(denial{from, want}, now)
		return
	}
	if c.taken.Contains(want.Start) && c.disputes.WouldGoTo(from, want) {
		c.conceded.Add(want) // the rival uses the address as well: no reason to refuse its ring any more
		c.out.queryAll([]peer.Name{from})
	}
	c.ownershipDenied(from, want.Start, now)
}
