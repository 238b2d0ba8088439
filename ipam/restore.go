package ipam

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/wire"
)

// dirty tracks the changes that the next commit must store.
type dirty struct {
	state bool                  // the ring, the vote, or any other part of the saved state
	addrs map[netip.Addr]uint64 // with the sequence number of each change
	count uint64
}

func (d *dirty) any() bool { return d.state || len(d.addrs) > 0 }

func (d *dirty) addr(a netip.Addr) {
	if d.addrs == nil {
		d.addrs = make(map[netip.Addr]uint64)
	}
	d.count++
	d.addrs[a] = d.count
}

// merge adds the changes of a failed commit.
func (d *dirty) merge(old dirty) {
	d.state = d.state || old.state
	for a, n := range old.addrs {
		if _, again := d.addrs[a]; !again {
			d.addr(a)
			d.addrs[a] = n
		}
	}
}

// change returns the uncommitted changes and marks them as clean. If the commit fails, the caller must
// merge held back.
func (c *core) change() (ch Change, held dirty) {
	held, c.dirty = c.dirty, dirty{count: c.dirty.count}
	if held.state && !c.volatile {
		ch.State = wire.EncodeSaved(c.saved())
	}
	for a := range held.addrs {
		if h, ok := c.allocated.find(a); ok {
			ch.Put = append(ch.Put, h)
		} else if h, ok := c.unverified.find(a); ok {
			ch.Put = append(ch.Put, h)
		} else {
			ch.Delete = append(ch.Delete, a)
		}
	}
	slices.SortFunc(ch.Put, func(a, b Holding) int {
		return cmp.Compare(held.addrs[a.Addr.Addr()], held.addrs[b.Addr.Addr()])
	})
	return ch, held
}

// saved returns the state to store.
func (c *core) saved() wire.SavedState {
	if c.former != nil {
		s := c.former.SavedState
		s.Aside = c.aside
		if c.boot.hasVoted() {
			s.Voter, s.Claims = c.boot.elector.Self(), c.boot.elector.Claims()
		}
		return s
	}
	s := wire.SavedState{
		Peer: c.self, Universe: c.prefix,
		Contact: c.liveness.Contact(), Delays: c.liveness.StoredDelays(),
		Round: c.promises.round, Promises: c.promises.held,
		CutOff:  c.liveness.CutOff() && !c.liveness.Returning(),
		Stale:   c.staleStore,
		Former:  c.overlaps.Rings(),
		Freed:   c.recent.save(),
		Delayed: c.delay.addrs(),
		Lost:    toWireHoldings(c.lost),
		Aside:   c.aside,
		Unnamed: c.isUnnamed(),
	}
	if c.hasRing() {
		s.Ring, s.Disputes, s.Nicknames = c.ring, c.disputes, c.ownerNicknames()
		s.Roster = cmp.Or(c.rosterState(), c.keptRoles)
		s.Absentees = c.absentees.save()
	} else if c.boot.elector != nil {
		s.Voter, s.Claims = c.boot.elector.Self(), c.boot.elector.Claims()
	}
	for _, h := range c.unverified.all() {
		s.Unverified = append(s.Unverified, h.Addr.Addr())
	}
	return s
}

// stored is the decoded content of an [Allocator]'s store. The peer name is zero if the store has no state.
type stored struct {
	wire.SavedState
	holdings []Holding
	rewrite  bool // see [Saved.Rewrite]
}

// isShared reports whether the ring has another owner than the peer that has stored it.
func (s stored) isShared() bool {
	if s.Ring == nil {
		return false
	}
	owner, sole := s.Ring.SoleOwner()
	return !sole || owner != s.Peer
}

// loadStored reads a store, which may be nil.
func loadStored(store Store) (stored, error) {
	if store == nil {
		return stored{}, nil
	}

	saved, err := store.Load()
	if err != nil {
		return stored{}, err
	}

	s := stored{holdings: saved.Holdings, rewrite: saved.Rewrite}
	if saved.State != nil {
		if s.SavedState, err = wire.DecodeSaved(saved.State); err != nil {
			return stored{}, fmt.Errorf("ipam: %w: %w", ErrCorrupt, err)
		}
	}
	return s, nil
}

// claimStore returns the content of the store for this peer and universe. If the store had another
// content, claimStore rewrites it in one commit.
func (c *core) claimStore(store Store, s stored) (stored, error) {
	renamed := s.passesTo(c.self, c.bootstrap)
	if renamed {
		s = s.named(c.self, c.bootstrap)
	}

	s, changed, err := c.selectStored(s)
	if err != nil {
		return stored{}, err
	}
	if !changed && !renamed {
		return s, nil
	}

	err = store.Commit(Change{Reset: true, State: wire.EncodeSaved(s.SavedState), Put: s.holdings})
	if err != nil {
		return stored{}, fmt.Errorf("ipam: %w: %w", ErrStore, err)
	}
	return s, nil
}

// restore takes over the content of the store.
func (c *core) restore(store Store, s stored, now time.Time) (err error) {
	isNew := s.Peer == 0 // it may have claims outside the universe nevertheless
	if isNew {
		s.Peer, s.Universe = c.self, c.prefix
	}
	if s, err = c.claimStore(store, s); err != nil {
		return err
	}

	c.aside = s.Aside
	c.unnamed = s.Unnamed
	if c.boot.elector != nil && s.Claims != nil {
		c.boot.elector, c.boot.resumed = paxos.Resume(s.Voter, s.Claims), true
	}
	c.learnNicknames(s.Nicknames) // so that the operator can remove a dead peer by its nickname
	c.addOverlapping(s.Former)
	if s.Universe != c.prefix {
		c.restoreFormer(s)
		s.holdings = nil
	} else if s.Ring != nil {
		c.restoreRing(s.SavedState, now)
	}
	for _, h := range s.holdings {
		if _, twice := c.allocated.owner(h.Addr.Addr()); twice {
			return fmt.Errorf("ipam: %w: address %v twice", ErrCorrupt, h.Addr)
		}
		inside := c.universe.Contains(addr.FromNetip(h.Addr.Addr()))
		if inside && (c.liveness.Fenced() || slices.Contains(s.Unverified, h.Addr.Addr())) {
			c.unverified.put(h.Owner, h.Addr)
			c.free.Remove(addr.Single(addr.FromNetip(h.Addr.Addr())))
			continue
		}
		c.put(h.Owner, h.Addr) // unlike allocateTo, this leaves the stored ring unchanged
	}
	if !s.rewrite {
		c.dirty = dirty{}
	}
	c.dirty.state = isNew || s.rewrite // the first commit must write a state
	c.met = len(s.Delays) > 0
	if c.reportsUnused() {
		// The stored tokens may show addresses that were freed since, or that an earlier release did not
		// treat as replaceable. They must be correct before the first peer receives them.
		c.reportFree(false)
	}
	return nil
}

// restoreRing loads a stored ring, with the disputes and the liveness data that were stored beside it.
func (c *core) restoreRing(s wire.SavedState, now time.Time) {
	c.ring, c.boot.elector = s.Ring, nil
	c.unconfirmed = true
	c.staleStore = s.Stale
	c.liveness.Restore(s.Contact, s.Delays)

	switch {
	case s.Roster == nil:
	case c.liveness.Enabled():
		c.roster.Restore(s.Roster)
	default:
		// A dead owner cannot announce its role again. Without that role, no voters could be elected
		// once reclaiming is turned back on.
		c.keptRoles = s.Roster.Roles(c.self)
	}

	c.promises = storedPromises(s)
	c.lost = fromWireHoldings(s.Lost)
	c.recent.restore(s.Freed)
	c.delay.add(0, s.Delayed...)
	c.absentees.restore(s.Absentees)
	c.disputes = s.Disputes
	for _, d := range c.disputes {
		d.Seen = now
	}
	c.updateUsable()
	switch away := c.liveness.WasAway(c.view(), now); {
	case away && s.CutOff:
		c.liveness.SetCutOff()
	case away, s.Stale && c.liveness.Enabled():
		c.onReturn(now)
	}
}
