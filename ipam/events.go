package ipam

import (
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// newCore makes the machine from what is configured and stored.
func newCore(c Config, m liveness.Members) (*core, error) {
	self := c.Bus.Self()
	universe := addr.FromPrefix(c.Universe)
	k := &core{
		pool:      pool{self: self.Name, universe: universe, ring: ring.New(universe), volatile: c.Store == nil},
		prefix:    c.Universe,
		subnet:    c.DefaultSubnet,
		bootstrap: c.Bootstrap,
		targets:   c.Targets,
		members:   m,
		rand:      c.Rand,
		log:       c.Log,
		nicknames: map[peer.Name]string{self.Name: self.Nickname},
		liveness:  liveness.New(c.ReclaimAfter),
		faults:    make(map[peer.Name]fault),
		rules:     rules{quorum: (*core).openQuorum, fence: (*core).fence, reclaim: (*ring.Ring).Reclaim},
	}
	if c.Bootstrap.mode == byConsensus {
		k.elector = paxos.New(paxos.Voter{Name: self.Name, UID: self.UID})
	}
	if c.Store == nil {
		return k, nil
	}
	saved, err := c.Store.Load()
	if err != nil {
		return nil, err
	}
	return k, k.restore(saved, c.Now())
}

// start begins the time in which a ring from the store is not relied on: if it was shared, other peers may have reclaimed our
// ranges.
func (c *core) start(now time.Time) {
	if c.confirmBy = now.Add(confirmTimeout); c.alone() {
		c.unconfirmed = false
	}
	if c.liveness.Enabled() {
		c.reclaimer.Start(now)
		c.announce()
	}
	c.liveness.Start(now)
	c.retry(now)
}

// tick is called every few seconds.
func (c *core) tick(now time.Time) {
	if c.duplicate.Expire(now) {
		c.log.Info("duplicate peer name no longer detected")
	}
	c.holdDown.Expire(now)
	c.awaitOwners = max(c.awaitOwners-1, 0)
	if !c.confirmBy.IsZero() && !now.Before(c.confirmBy) {
		c.unconfirmed = false
	}
	if c.voting {
		c.pursueVote(now)
	}
	c.observe(now)
	c.pursueMerge(now)
	c.retry(now)
	c.balance(now)
	c.recoverSpace(now)
	c.requestOwnership(now)
	before := c.ring
	if c.reportFree(false); c.ring != before && c.scarce() {
		c.out.broadcast = true // calls at other peers may wait for an address that has become free here
	}
	c.checkCollection(now)
}

// scarce reports whether few addresses are free in the whole universe.
func (c *core) scarce() bool {
	var free uint64
	for _, d := range c.ring.Donors(0, c.universe) {
		free = sumUp(free, d.Free)
	}
	return free < scarceLeast+c.universe.Size().Uint64()/scarceShare
}

// endHoldDown ends a hold-down that is over, and answers the calls that wait for it.
func (c *core) endHoldDown(now time.Time) {
	if c.holdDown.Expire(now); !c.holdDown.Active() {
		c.retry(now)
	}
}

// receive follows a state from another peer. from is 0 if the sender is not known.
func (c *core) receive(from peer.Name, s wire.State, now time.Time) error {
	c.resume(now)
	c.dropGone(s)
	c.hearNicknames(s.Nicknames)
	c.merger.Heard(s.CopyOf, s.Ring != nil, s.Merges)
	c.follow(c.liveness.HearDelays(c.self, s.CopyOf, s.Delays), now)
	if from != 0 {
		c.liveness.Heard(from)
		delete(c.waiting.asked, from)
		if s.Ring == nil || from == s.CopyOf { // a broadcast has the ring of the peer that has passed it on
			defer c.collected(from, now)
		}
	}
	ringBefore, usableBefore, blockedBefore := c.ring, c.usable, c.blocked(blocksUse) != 0
	var err error
	if s.Ring != nil {
		c.hearContact(s, now)
		if err = c.receiveRing(from, s, now); err == nil {
			c.hearReclaim(s, from == s.CopyOf, now.Round(0))
		}
	} else {
		c.hearVote(from, s, now)
	}
	c.pursueMerge(now) // the sender may have announced that it changes over, too
	ownChanged := (c.blocked(blocksUse) != 0) != blockedBefore || !slices.Equal(c.usable, usableBefore)
	if ownChanged {
		c.awaitOwners = awaitOwnerTicks
	}
	if ownChanged || c.ring != ringBefore {
		c.retry(now)
		c.requestOwnership(now)
	}
	return err
}

// end fails all calls that wait.
func (c *core) end() {
	c.waiting.fail(ErrClosed)
	if c.collection != nil {
		close(c.collection.done)
		c.collection = nil
	}
}
