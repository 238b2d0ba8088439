package ipam

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// core is the allocator as a state machine. It changes its state, and records the data to store and
// the messages to send. It has no lock, goroutine or clock; the Allocator calls it with its lock
// held.
//
// Each part has one job, and all parts work on one shared [state]. The core passes ticks and messages to
// the parts in the right order.
type core struct {
	*state
	boot      *bootstrapper // creates the first ring
	recovery  *recovery     // reclaims the ranges of dead peers, and verifies ours after an absence
	ownership *ownership    // asks other peers for addresses that are in use here
	merging   *merging      // merges the rings of other peers
	requests  *requests     // answers the calls of the user
	transfers *transfers    // gives ranges to other peers
	spares    *spares       // asks for addresses in subnets that depend on one peer
	takeover  *takeover     // takes the ranges of a peer that the operator has removed

	polled      time.Time   // see pollAsLeaf
	query       *ringQuery  // see findSuccessor; may be nil
	usesPatches func() bool // reports whether changes can be broadcast as patches; nil means false
}

// newCore returns a core with the configured and the stored state.
func newCore(cfg Config, members liveness.Members, s stored) (*core, error) {
	st := newState(cfg, members)
	c := &core{state: st, boot: newBootstrapper(st, cfg), ownership: &ownership{state: st}, transfers: &transfers{state: st}, takeover: &takeover{state: st}}
	c.recovery = &recovery{state: st, boot: c.boot, takeRanges: (*ring.Ring).Reclaim}
	c.merging = &merging{state: st, boot: c.boot, ownership: c.ownership, transfers: c.transfers, faults: make(map[peer.Name]fault)}
	c.requests = &requests{state: st, boot: c.boot, ownership: c.ownership, recovery: c.recovery}
	c.requests.eviction = eviction{wake: make(chan struct{}, 1), expected: make(map[addr.Addr]time.Time)}
	c.spares = &spares{state: st, history: &c.requests.history, disabled: cfg.NoSpares || cfg.Bootstrap.mode == byObserving && cfg.Store == nil}
	st.wake = c.requests.retry
	st.needsPeers = c.boot.needsPeers
	if cfg.Store == nil {
		return c, nil
	}

	seeded := c.ring
	err := c.restore(cfg.Store, s, cfg.Now())
	c.merging.emptyStore = c.ring == seeded
	if c.hasRing() {
		c.tentative = c.storedTentative(cfg.Kept, cfg.Now())
	}
	return c, err
}

// start is called when Run begins. Other peers may have reclaimed our ranges while we were down, so a
// stored ring is not used until a peer confirms it or confirmTimeout has passed.
func (c *core) start(now time.Time) {
	c.confirmBy = now.Add(confirmTimeout)
	if c.alone() {
		c.unconfirmed = false
	}
	if c.liveness.Enabled() {
		c.promises.nextRound(now)
		c.roster.Declare(c.self, c.currentRole())
		c.announce()
	}
	c.liveness.Start(now)
	c.checkOverlap(now)
	c.requests.retry(now)
}

// tick does the periodic work. It is called every few seconds.
func (c *core) tick(now time.Time) {
	if c.duplicate.Expire(now) {
		c.log.Info("duplicate peer name no longer detected")
	}
	c.holdDown.Expire(now)
	c.requests.awaitOwners = max(c.requests.awaitOwners-1, 0)
	_, choosing := c.merger.Deadline()
	if !choosing && !c.confirmBy.IsZero() && !now.Before(c.confirmBy) {
		c.unconfirmed = false
	}
	c.checkOverlap(now)
	c.askOverlapping()
	c.pollAsLeaf(now)
	c.boot.tick(now)
	c.absentees.observe(c.ring, c.known, now.Round(0)) // before a reclaim changes the ring
	c.recovery.observe(now)
	c.merging.switchRing(now)
	c.tickTentative()
	c.requests.history.forgive(now)
	c.requests.retry(now)
	c.transfers.balance(now, c.spares.endangers)
	c.transfers.gather(now, c.spares.endangers)
	c.transfers.trimAsLeaf()
	c.spares.stockAsLeaf(now)
	c.transfers.postponed.expire(now)
	c.recent.tick()
	if c.delay.expire(c.recent.clock) {
		c.dirty.state = true // otherwise a restart would delay the addresses again
	}
	c.renewSubnets(now)
	c.spares.tick(now)
	c.requests.recoverSpace(now)
	c.ownership.request(now)
	before := c.ring
	c.reportFree(false)
	if c.ring != before && c.scarce() {
		c.out.changes = true // other peers may be waiting for an address that has become free here
	}
	c.patchUnsent()
	c.takeover.checkCollection(now)
}

// endHoldDown ends the hold-down if it has expired, and retries the calls that were waiting for that.
func (c *core) endHoldDown(now time.Time) {
	c.holdDown.Expire(now)
	if !c.holdDown.Active() {
		c.requests.retry(now)
	}
}

// receive handles the state of another peer. from is 0 if the sender is unknown.
func (c *core) receive(from peer.Name, s wire.State, now time.Time) error {
	c.recovery.resume(now)
	if s.Patches != nil {
		c.receivePatches(from, s, now)
		return nil
	}
	offer := offerOf(s)
	if c.merging.compareFounders(offer, s.Roster, now) {
		return nil
	}
	c.dropDeparted(s)
	c.learnNicknames(s.Nicknames)
	c.learnSubnets(s, now)
	c.merger.Record(offer, now)
	c.recovery.applyLiveness(c.liveness.LearnDelays(c.self, s.CopyOf, s.Delays), now)
	if from == 0 { // only anti-entropy, so that a response causes no further queries
		c.out.queryAll(c.liveness.Contradicted(c.members, s.Delays))
	}
	if from != 0 {
		c.liveness.MarkSeen(from)
		delete(c.requests.history.asked, from)
		if s.Ring == nil || from == s.CopyOf { // a relayed broadcast carries the relay's ring
			defer c.takeover.collected(from, now)
		}
	}
	c.meet(s, now)
	c.learnUniverse(from, s, now)
	defer c.checkOverlap(now)
	ringBefore, usableBefore, blockedBefore := c.ring, c.usable, c.blocked(blocksUse) != 0
	var err error
	merged := false
	switch {
	case s.Ring == nil:
		c.boot.receive(from, s, now)
	case c.admitRing(s, now):
		if c.competes(s.Ring) { // the choice depends on whether the other ring's hosts announce roles
			c.recovery.receiveRoster(s, false, false, now.Round(0))
		}
		c.merging.chooseRing(offer, now)
		if !c.competes(s.Ring) { // the lease on another ring does not concern us
			c.recovery.receiveContact(s, now)
		}
		err = c.merging.merge(from, offer, now)
		merged = err == nil
	}
	if !c.competes(s.Ring) {
		c.noteShared(s)
	}
	if !slices.Equal(c.usable, usableBefore) {
		c.liveness.ForgetConfirmations()
	}
	c.recovery.receiveRoster(s, merged, from == s.CopyOf, now.Round(0))
	if merged {
		if from == s.CopyOf {
			c.query.receive(from)
		}
		c.recovery.receiveConfirmation(s, from == s.CopyOf, now.Round(0))
	}
	c.merging.switchRing(now) // the sender may have announced that it will switch too
	ownChanged := (c.blocked(blocksUse) != 0) != blockedBefore || !slices.Equal(c.usable, usableBefore)
	if ownChanged {
		c.requests.awaitOwners = awaitOwnerTicks
	}
	if ownChanged || c.ring != ringBefore {
		c.requests.retry(now)
		c.ownership.request(now)
	}
	return err
}

// denied handles a peer's refusal to give us any address in want.
func (c *core) denied(from peer.Name, want addr.Range, now time.Time) {
	delete(c.requests.history.asked, from)
	c.requests.history.last = sentRequest{}
	c.requests.failClaims(from, want, nil)
	c.loseUnverified(from, want)
	if want.Size() != addr.From64(1) {
		c.requests.history.deny(denial{from, want}, now)
		return
	}
	delete(c.requests.eviction.expected, want.Start)
	if c.taken.Contains(want.Start) && c.disputes.WouldGoTo(from, want) {
		c.conceded.Add(want) // both peers use the address, so refusing the ring no longer protects it
		c.out.queryAll([]peer.Name{from})
	}
	c.ownership.denied(from, want.Start, now)
}

// release gives all our ranges to a successor, drops all allocations and fails the waiting calls. The successor
// is 0 if there is no other peer.
func (c *core) release(to peer.Name) {
	if c.released {
		return
	}
	c.released = true
	c.requests.waiting.fail(fmt.Errorf("ipam: %w", ErrReleased))
	c.boot.stopVoting()
	c.disputes = nil
	c.merger.Forget()
	c.dirty.state = true
	if to != 0 && c.liveness.MayTransfer(c.view()) {
		c.transfers.handOver(to)
	}
	c.resign(c.self)
	c.roster.Declare(c.self, c.currentRole())
	c.announce()
	c.clear()
}

// end fails all waiting calls.
func (c *core) end() {
	c.requests.waiting.fail(ErrClosed)
	c.takeover.endCollection()
}

// takeOut empties the outbox and returns its messages.
func (c *core) takeOut() outbox {
	out := c.out
	c.out = outbox{}
	if out.changes || len(out.grantees) > 0 {
		out.changed = union(out.changed, c.unsent)
	}
	if out.changes || out.broadcast {
		c.unsent = nil
	}
	return out
}

// gossiped returns our state for other peers. The result shares no mutable data with the core.
func (c *core) gossiped() wire.State {
	s := wire.State{
		Nicknames: maps.Clone(c.nicknames), CopyOf: c.self, Merges: c.bootstrap.mode != bySeed,
		Delays: c.liveness.Delays(c.self), Reclaim: c.promises.announcement(), Contact: c.liveness.ContactToAnnounce(),
		Subnets: c.subnets.announcement(), Former: c.overlaps.Rings(), Roster: c.rosterState(),
	}
	if c.hasRing() {
		s.Ring, s.Standing = c.ring, c.standing()
		return s
	}
	s.Joining = wire.Joining{Peer: c.self, Universe: c.universe}
	if c.boot.elector != nil {
		s.Claims = c.boot.elector.Claims()
	}
	return s
}
