package ipam

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/space"
	"github.com/overweave/overweave/mesh/peer"
)

// A peer that returns after a long absence does not know whether its allocations are still its own, since its ranges may have
// been reclaimed. It is fenced: its allocations are unverified until a majority of the address space has sent its rings. What
// is ours then is allocated again. The other addresses are requested from their new owners, and lost if these use them.

// maxLost bounds the list of lost allocations; the latest are kept.
const maxLost = 256

// fence begins the verification. What is in dispute stays so, until the rival is heard again.
func (c *core) fence(now time.Time) {
	c.liveness.Fence(now)
	c.log.Warn("this host was offline for a long time; waiting for other peers to confirm its address ranges",
		"last_contact", c.liveness.Contact())
	for _, h := range c.allocated.all() {
		if c.universe.Contains(addr.FromNetip(h.Addr.Addr())) {
			c.allocated.remove(h.Owner, h.Addr.Addr())
			c.unverified.put(h.Owner, h.Addr)
		}
	}
	c.taken, c.conceded = space.Set{}, space.Set{}
	c.free, c.usable = space.Set{}, nil
	c.updateUsable()
	c.announce()
}

// checkFence ends the fence if that is possible, and otherwise asks for the rings that are missing.
func (c *core) checkFence(now time.Time) {
	result, ask := c.liveness.CheckFence(c.view(), now)
	c.out.queryAll(ask)
	switch result {
	case liveness.FenceConfirmed:
		c.log.Info("address ring confirmed by a majority")
	case liveness.FenceAbandoned:
		c.log.Warn("no majority reachable; using this host's address ranges although they may have been reclaimed")
	default:
		return
	}
	c.fenceLifted(now)
}

// fenceLifted follows the end of the fence.
func (c *core) fenceLifted(now time.Time) {
	c.announce()
	c.updateUsable()
	c.retry(now)
}

// isUnverified reports whether owner may have an address of subnet that is not verified yet.
func (c *core) isUnverified(owner string, subnet netip.Prefix) bool {
	return slices.ContainsFunc(c.unverified.of(owner), func(p netip.Prefix) bool { return subnet.Contains(p.Addr()) })
}

// restoreVerified gives the addresses back to their owners that have turned out to be ours.
func (c *core) restoreVerified() {
	if len(c.unverified.owners) == 0 || c.blocked(blocksUse) != 0 {
		return
	}
	for _, h := range c.unverified.all() {
		if c.isUsable(addr.FromNetip(h.Addr.Addr())) {
			c.eraseUnverified(h)
			c.allocateTo(h.Owner, h.Addr)
		}
	}
}

// loseUnverified gives up the unverified addresses in r: from, which has the range, uses all of them.
func (c *core) loseUnverified(from peer.Name, r addr.Range) {
	for _, h := range c.unverified.all() {
		a := addr.FromNetip(h.Addr.Addr())
		if !r.Contains(a) || c.authority(a) != from {
			continue
		}
		c.eraseUnverified(h)
		c.lost = append(c.lost, h)
	}
	c.lost = c.lost[max(len(c.lost)-maxLost, 0):]
}

// forgetLost drops the matching lost addresses of an owner, which has freed them or has them again.
func (c *core) forgetLost(owner string, match func(netip.Prefix) bool) {
	n := len(c.lost)
	c.lost = slices.DeleteFunc(c.lost, func(h Holding) bool { return h.Owner == owner && match(h.Addr) })
	c.dirty.state = c.dirty.state || len(c.lost) != n
}
