package ipam

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/reclaim"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// This file connects the allocator with the packages liveness and reclaim, and carries out what they decide. Package
// reclaim explains why no address is allocated twice.

// observe is called at every tick: it notes which peers are unreachable, and pursues what follows from it.
func (c *core) observe(now time.Time) {
	now = now.Round(0) // the wall clock, which runs on while the machine sleeps
	if !c.hasRing() && (c.elector == nil || !c.elector.TakesPart()) {
		c.liveness.Touch(now) // no other peer can have reclaimed what the first ring will give us
	}
	if !c.liveness.Enabled() || !c.hasRing() || c.released {
		return
	}
	c.follow(c.liveness.Observe(c.view(), c.reliable(), now), now)
	c.checkFence(now)
	c.carryOut(c.reclaimer.Tick(c.reclaimInput(now)), now)
}

// resume observes the mesh if the machine was suspended until now: calls and messages may come before the next tick.
func (c *core) resume(now time.Time) {
	if c.liveness.Suspended(now.Round(0)) {
		c.observe(now)
	}
}

// reliable reports whether the ring may be relied on, apart from what liveness knows.
func (c *core) reliable() bool { return c.blocked(released|noRing|unconfirmed) == 0 }

// follow carries out what an observation has as effects.
func (c *core) follow(fx liveness.Effects, now time.Time) {
	if fx.Announce {
		c.announce()
	}
	if fx.Store {
		c.dirty.state = true
	}
	if fx.CutOff {
		c.log.Warn("majority of the address space unreachable for too long; other peers may reclaim this host's ranges", "last_contact", c.liveness.Contact())
	}
	if fx.Returned {
		c.rules.fence(c, now)
	}
}

// hearContact follows the last contact with a majority that another peer tells.
func (c *core) hearContact(s wire.State, now time.Time) {
	now = now.Round(0)
	if s.Age != 0 && s.Age <= math.MaxInt32 {
		c.follow(c.liveness.InheritContact(now.Add(-time.Duration(s.Age-1)*time.Second)), now)
	}
	if c.liveness.CutOff() { // the fence has to be up before a majority is relied on
		c.follow(c.liveness.UpdateContact(c.view(), c.reliable(), now), now)
	}
}

// hearReclaim follows a state with a ring. direct says that its peer sent it itself, and that it was not passed on by gossip.
func (c *core) hearReclaim(s wire.State, direct bool, now time.Time) {
	if !c.liveness.Enabled() || c.released || s.CopyOf == 0 || s.CopyOf == c.self {
		return
	}
	if direct {
		c.liveness.Confirm(s.CopyOf, s.Reclaim.Includes(c.self), now)
	}
	c.carryOut(c.reclaimer.Hear(c.reclaimInput(now), s.CopyOf, s.Reclaim, direct), now)
}

// reclaimInput returns what a decision about a reclaim depends on.
func (c *core) reclaimInput(now time.Time) reclaim.Input {
	return reclaim.Input{View: c.view(), Liveness: c.liveness, MayReclaim: c.blocked(blocksReclaim) == 0, Now: now}
}

// carryOut does what the reclaimer has decided.
func (c *core) carryOut(fx reclaim.Effects, now time.Time) {
	if fx.Announce {
		c.announce()
	}
	c.out.broadcast = c.out.broadcast || fx.Broadcast
	for _, p := range fx.Send {
		c.out.update(p)
	}
	c.out.queryAll(fx.Ask)
	if len(fx.Withdrawn) > 0 {
		c.log.Info("reclaim aborted: the peer returned, or another peer is reclaiming it", "peers", c.names(fx.Withdrawn))
	}
	if len(fx.Silent) > 0 {
		c.log.Warn("reclaim blocked: no ring received from some peers", "peers", c.names(fx.Silent))
	}
	if len(fx.Proposed) > 0 {
		c.log.Info("reclaim proposed", "peers", c.names(fx.Proposed))
	}
	if fx.Agreed != nil {
		c.reclaim(*fx.Agreed, now)
	}
}

// reclaim takes the ranges of unreachable peers, as a majority has agreed.
func (c *core) reclaim(x reclaim.Proposal, now time.Time) {
	for _, p := range x.Peers {
		won := c.winDisputes(p, func(v uint32) uint32 { return ring.Later(v, x.Epochs) })
		next, moved := c.rules.reclaim(c.ring, p, c.self, x.Epochs)
		c.changeRing(next)
		since, _ := c.liveness.AbsentSince(p)
		c.log.Info("address ranges reclaimed", "peer", c.name(p), "ranges", len(moved), "disputes", won,
			"absent", now.Sub(since).String())
	}
	c.forgetNicknames()
	c.holdDown.Begin(nil, now) // peers that use addresses there ask for them, before these are allocated
	c.retry(now)
}

// reclaimBlocked tells why unreachable peers are not reclaimed; it is empty if nothing blocks that.
func (c *core) reclaimBlocked(now time.Time) string {
	if !c.liveness.Enabled() {
		return "disabled in the configuration"
	}
	if why := c.blocked(blocksReclaim); why != 0 {
		return why.String()
	}
	switch x := c.reclaimer.Obstacle(c.reclaimInput(now)); x.Kind {
	case reclaim.NoMajority:
		return "no majority of the address space is reachable"
	case reclaim.Unsupported:
		return fmt.Sprintf("%s does not support reclaim: it has no allocator, runs Weave Net, or has reclaim disabled", c.name(x.Peer))
	case reclaim.NoAnswer:
		return fmt.Sprintf("%s has not sent its ring", c.name(x.Peer))
	case reclaim.NoEpochLeft:
		return fmt.Sprintf("the ranges of %s were reclaimed too often; use 'rmpeer'", c.name(x.Peer))
	case reclaim.ProposerIdle:
		return fmt.Sprintf("%s is responsible for reclaiming the ranges of %s but has not done so; check its status", c.name(x.Proposer), c.name(x.Peer))
	}
	return ""
}

// grantable cuts down a range that another peer asks for, while owners are unreachable: the reachable ones, without the peer
// that gets the range, keep a majority, and as much again to spare. So a host that is replaced again and again, under a new
// name each time, gets less each time, and does not take the majority with it, without which nothing can be reclaimed.
func (c *core) grantable(to peer.Name, gift addr.Range) addr.Range {
	v := c.view()
	if c.liveness.Delay(v) == 0 || !slices.ContainsFunc(c.ring.Owners(), func(p peer.Name) bool { return !c.known(p) }) {
		return gift
	}
	have, _ := v.Weigh(func(p peer.Name) bool { return p != to && c.known(p) })
	half := c.universe.Size().Half()
	if !half.Less(have) {
		return gift // there is no majority to keep
	}
	for spare := have.Sub(half).Half(); spare.Less(gift.Size()) && addr.From64(1).Less(gift.Size()); {
		gift.Start = gift.Start.Add(gift.Size().Half())
	}
	return gift
}

// untraceable reports whether a grant to a peer might be reclaimed without that peer knowing: it would be the first owner
// that does not support reclaim, and peers that reclaim may not hear of it while no majority is reachable.
func (c *core) untraceable(to peer.Name) bool {
	if !c.liveness.Enabled() || c.liveness.HasMajority() || c.alone() || c.liveness.Supports(to) {
		return false
	}
	return len(c.liveness.StoredDelays()) > 0 &&
		!slices.ContainsFunc(c.ring.Owners(), func(p peer.Name) bool { return p != c.self && !c.liveness.Supports(p) })
}
