package ipam

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/space"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxFaults is the number of peers whose rejected rings are remembered for Status.
	maxFaults = 64
	// previousRunTime is how long the rings of other peers may still hold the tokens of our previous run.
	previousRunTime = 2 * time.Minute
)

// merging merges the rings of other peers into ours. It also handles the cases in which rings conflict:
// different seeds, disputed ranges, a duplicate peer name and an outdated store.
type merging struct {
	*state
	boot      *bootstrapper
	ownership *ownership
	transfers *transfers

	merged     bool                // this run has merged a ring of another peer
	formerSeen time.Time           // when a ring first had tokens of our previous run, which stored nothing
	emptyStore bool                // this run began with a store that had no ring
	lostUntil  time.Time           // see lostStore
	faults     map[peer.Name]fault // by sender
}

// A fault describes a ring that could not be merged.
type fault struct {
	err      error
	universe addr.Range // of the ring
	since    time.Time
	times    uint64
	named    peer.Name // the sender according to the message, which may have arrived before the topology
}

// merge merges another peer's ring into ours. It returns an error if that is not possible.
func (m *merging) merge(from peer.Name, offer conflict.Offer, now time.Time) error {
	if m.released {
		m.transfers.passOn(offer.Ring)
		return nil
	}
	res, err := m.ring.Merge(offer.Ring, m.self, m.used)
	if errors.Is(err, ring.ErrSeeds) && offer.Ring.Range != m.universe {
		err = ring.ErrRange // the operator must correct the range, whatever the seeds are
	}
	sender := m.senderOf(from, offer)
	if err != nil {
		err = m.explain(err, offer.Ring)
		m.noteFault(sender, offer.From, offer.Ring.Range, err, now)
		return err
	}
	m.clearFault(sender)
	m.unconfirmed = false
	first := !m.hasRing()
	if m.fromPreviousRun(res.Ahead, now) {
		res.Ahead = nil
	}
	outdated := !m.merged && m.missedOwnGrants(res.Conflicts, offer.Ring)
	if m.lostStore(res, now) && len(res.Ahead) > 0 {
		// Our tokens of the previous run prove no duplicate, but they show that our ring was incomplete.
		outdated = outdated || !m.liveness.MajorityFor(m.liveness.Settle(), now.Round(0))
	} else if m.duplicate.Check(res.Ahead, m.disputes, now) {
		m.log.Error("allocation paused: duplicate peer name or outdated store", "peer", m.self,
			"at", res.Ahead[0])
		outdated = outdated || !m.liveness.MajorityFor(m.liveness.Settle(), now.Round(0)) // this run has just begun
	}
	if outdated && m.liveness.Enabled() && m.liveness.Delay(m.view()) > 0 {
		// The store was restored from a backup, so other peers may have acquired its addresses since.
		m.setStaleStore(true)
		if !m.liveness.Fenced() {
			m.onReturn(now.Round(0))
			res, _ = m.ring.Merge(offer.Ring, m.self, m.used)
		}
	}
	if !m.merged && !res.Ring.HasOwner(m.self) {
		m.elders = res.Ring.Owners() // a ring built from configured seeds lacks the hosts that have joined since
	}
	m.merged = true
	m.noteConflicts(res.Conflicts, offer, now)
	if first && !res.Ring.Empty() {
		m.boot.install(res.Ring, m.boot.votedFor(res.Ring), now)
	} else if res.Ring != m.ring {
		m.changeRing(res.Ring)
		m.ringChanged()
	}
	m.settleDisputes()
	return nil
}

// fromPreviousRun reports whether the tokens in ahead, which have our name but newer versions than our
// own tokens, come from a previous run that had no store. Other peers need some time to learn about this
// run.
func (m *merging) fromPreviousRun(ahead []addr.Addr, now time.Time) bool {
	if !m.volatile || len(ahead) == 0 {
		return false
	}
	if m.formerSeen.IsZero() {
		m.formerSeen = now
	}
	return now.Sub(m.formerSeen) < previousRunTime
}

// lostStore reports whether other peers may still have tokens from a previous run whose store was lost.
// That is the case for a while if the store had no ring, and the first ring to arrive is older than
// this run. A peer that has allocated addresses before then is not excused,
// because these may really be in use elsewhere.
func (m *merging) lostStore(res ring.Merged, now time.Time) bool {
	if !m.merged && m.emptyStore && !m.hasAllocated && (len(res.Ahead) > 0 || !m.hasRing() && !m.boot.votedFor(res.Ring)) {
		m.lostUntil = now.Add(previousRunTime)
	}
	return now.Before(m.lostUntil)
}

// missedOwnGrants reports whether other peers know of grants by us that our ring lacks, which means that
// our store is outdated. A takeover by the operator looks similar, but leaves us no range in their ring.
func (m *merging) missedOwnGrants(conflicts []ring.Conflict, theirs *ring.Ring) bool {
	return slices.Contains(theirs.Owners(), m.self) && slices.ContainsFunc(conflicts, func(x ring.Conflict) bool {
		return x.Kind == ring.Newer && x.Theirs.Reclaimed() == x.Ours.Reclaimed() && !m.disputes.Overlaps(addr.Single(x.Ours.At))
	})
}

// offerOf returns the ring in a state, with the facts by which it is compared with other rings.
func offerOf(s wire.State) conflict.Offer {
	offer := conflict.Offer{Ring: s.Ring, From: s.CopyOf, Merges: s.Merges, Standing: s.Standing}
	if s.Roster != nil {
		offer.Voters = s.Roster.Seated()
	}

	return offer
}

// isMixed reports whether another reachable allocator announces no role, and so may be Weave Net. Such a peer does
// not rank rings by their running hosts. A peer that does not reclaim knows no roles at all.
func (m *merging) isMixed() bool {
	for p := range m.nicknames {
		if p != m.self && m.known(p) && !m.roster.IsMember(p) {
			return true
		}
	}

	return false
}

// input returns the input for a choice between two rings with different seeds.
func (m *merging) input(now time.Time) conflict.Input {
	unused := conflict.Unused(m.ring)
	if m.alone() {
		unused = m.reportsUnused() // the tokens may lag behind
	}
	return conflict.Input{
		View: m.view(), Liveness: m.liveness, Standing: m.standing(),
		Unused: unused, Fixed: m.bootstrap.mode == bySeed, Mixed: m.isMixed(), Now: now,
	}
}

// competes reports whether r, which may be nil, is a valid ring over our universe with other seeds.
func (p *pool) competes(r *ring.Ring) bool {
	if r == nil || r.Range != p.universe || len(r.Seeds) == 0 || len(p.ring.Seeds) == 0 {
		return false
	}
	return !slices.Equal(r.Seeds, p.ring.Seeds) && r.Check() == nil
}

// chooseRing leaves our ring if the offered ring competes with it and wins. The caller then merges the offer.
func (m *merging) chooseRing(offer conflict.Offer, now time.Time) {
	if m.released || !m.competes(offer.Ring) {
		return
	}

	in := m.input(now)
	if m.merger.Wins(in, offer) {
		m.holdDown.RingReceived(offer, now)
	}
	m.apply(m.merger.Consider(in, offer), now)
}

// apply carries out a decision between two rings, except for merging the other ring.
func (m *merging) apply(d conflict.Decision, now time.Time) {
	m.out.queryAll(d.Ask)

	if d.Keep {
		m.endTentative()
	}
	if d.Switch != nil {
		m.leaveRing(*d.Switch, now)
	}
}

// switchRing switches to a better ring that we have received earlier, if that has become possible.
func (m *merging) switchRing(now time.Time) {
	if !m.merger.Waiting() {
		return
	}
	if m.released || !m.hasRing() {
		m.merger.Forget()
		return
	}

	d := m.merger.Retry(m.input(now))
	m.apply(d, now)
	if d.Switch == nil {
		return
	}

	_ = m.merge(0, *d.Switch, now) // it cannot fail, because we have left our ring
	if from := d.Switch.From; from != 0 {
		m.out.queryAll([]peer.Name{from}) // for the roster and the lease of the new ring
	}
	m.ownership.request(now)
	m.wake(now)
}

// leaveRing drops our ring in favour of another ring. Local addresses stay in use. If the new ring gives
// them to other peers, [ownership] requests them.
func (m *merging) leaveRing(offer conflict.Offer, now time.Time) {
	m.log.Warn("address ring replaced by a conflicting ring", "peer", m.name(offer.From),
		"seeds", m.names(offer.Ring.Seeds), "our_seeds", m.names(m.ring.Seeds), "addresses_to_move", m.taken.Len().Uint64())
	m.disputes = nil
	m.promises.drop()
	m.roster.Reset()
	m.merger.Forget()
	m.tentative = tentative{}
	m.liveness.Unfence(now.Round(0)) // the lease was for the ranges of the old ring
	m.conceded = space.Set{}
	m.changeRing(ring.New(m.universe))
	m.out.broadcast = true // peers on our old ring must claim their addresses before those are allocated again
}

// senderOf returns the peer that a ring belongs to, or 0. The name in a message is trusted only if that
// peer is in the mesh.
func (m *merging) senderOf(from peer.Name, offer conflict.Offer) peer.Name {
	if offer.From != 0 && m.members.Reachable(offer.From) {
		return offer.From
	}
	return from
}

// explain words the reason for rejecting a ring as Weave Net 2.8 does.
func (m *merging) explain(err error, in *ring.Ring) error {
	switch {
	case errors.Is(err, ring.ErrSeeds):
		return fmt.Errorf("IP allocation was seeded by different peers (received: %v, ours: %v): %w",
			m.names(in.Seeds), m.names(m.ring.Seeds), err)
	case errors.Is(err, ring.ErrRange):
		//lint:ignore ST1005 text of Weave Net 2.8
		return fmt.Errorf("Incompatible IP allocation ranges (received: %v, ours: %v): %w", prefixString(in.Range), m.prefix, err)
	}
	return err
}

// noteFault records a rejected ring for Status.
func (m *merging) noteFault(from, named peer.Name, universe addr.Range, err error, now time.Time) {
	f, known := m.faults[from]
	if !known {
		if len(m.faults) >= maxFaults {
			oldest := slices.MinFunc(slices.Collect(maps.Keys(m.faults)), func(p, q peer.Name) int {
				return cmp.Or(m.faults[p].since.Compare(m.faults[q].since), cmp.Compare(p, q))
			})
			delete(m.faults, oldest)
		}
		f.since = now
		m.log.Warn("peer's address ring rejected", "peer", m.name(from), "err", err)
	}
	f.err, f.universe, f.times, f.named = err, universe, f.times+1, named
	m.faults[from] = f
}

// clearFault forgets the rejected ring of a peer, even if that peer was unknown when the ring arrived.
func (m *merging) clearFault(p peer.Name) {
	delete(m.faults, p)
	if m.faults[0].named == p {
		delete(m.faults, 0)
	}
}

// noteConflicts records the ranges that a merge has refused as disputes.
func (m *merging) noteConflicts(conflicts []ring.Conflict, offer conflict.Offer, now time.Time) {
	next, changed, fresh := m.disputes.Update(conflicts, offer.From, offer.Ring, now)
	for _, x := range fresh {
		m.log.Warn("address range in dispute", "err", x, "peer", m.name(x.Theirs.Peer))
	}
	m.disputes = next
	if changed {
		m.changeDisputes(next)
	}
	if len(fresh) > 0 {
		m.ownership.request(now)
	}
}

func (m *merging) listFaults() []Fault {
	var out []Fault
	for p, f := range m.faults {
		x := Fault{Peer: p, Reason: f.err.Error(), Since: f.since, Times: f.times}
		if errors.Is(f.err, ring.ErrRange) {
			x.Range = prefixString(f.universe)
		}
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b Fault) int { return cmp.Compare(a.Peer, b.Peer) })
	return out
}
