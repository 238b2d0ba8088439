package ipam

import (
	"log/slog"
	"math"
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/space"
	"github.com/overweave/overweave/mesh/peer"
)

// state is the data that the parts of a [core] share.
type state struct {
	pool
	subnet    netip.Prefix // the default subnet
	subnets   subnets
	bootstrap Bootstrap
	members   liveness.Members
	isLeaf    func(peer.Name) bool // false for an unreachable peer
	nicknames map[peer.Name]string
	rand      *rand.Rand
	log       *slog.Logger
	out       outbox
	unsent    []addr.Range // the ranges whose tokens we have changed since the last broadcast

	// These fields tell [core.patchUnsent] whether changes are rare.
	tokensChanged bool // we have changed our tokens since the last tick
	quietTicks    int  // the ticks since any peer last changed the ring

	// These fields determine the conditions under which actions are blocked.
	released    bool      // all our ranges were given away
	unconfirmed bool      // the ring comes from the store or the configuration, and no peer has confirmed it
	confirmBy   time.Time // when an unconfirmed ring is used anyway; zero until Run begins
	staleStore  bool      // the store has turned out to be lost or an old copy, and has not been verified since
	liveness    *liveness.Tracker
	holdDown    conflict.HoldDown
	duplicate   conflict.DuplicateName
	overlaps    conflict.Overlaps

	former          *formerState      // set from a change of the universe until we get the new ring
	ended           conflict.Overlaps // the overlap that has caused the current hold-down
	waitsForOverlap bool              // as last logged

	// These fields hold the announcements that we exchange with other peers.
	roster    roster.Elector
	role      roster.Role   // as configured
	keptRoles *roster.State // stored in place of the roster while reclaiming is disabled
	promises  promises
	merger    conflict.Merger
	tentative tentative
	announced uint64 // counts the changes to our gossip other than the ring and the nicknames

	// elders lists the owners of the ring at the time when this peer joined it, in ascending order. It is
	// empty after a restart, so a host that restarts counts as permanent; see grantsize.go.
	elders []peer.Name

	aside   asideList // see aside.go
	unnamed bool      // this or a previous run had no bus; see nobus.go

	met       bool // another peer has taken an interest in our ring; see lone.go
	nearLimit bool // the warning about token versions has been logged

	// wake retries the waiting calls. A part calls it after a change that may unblock them.
	wake func(now time.Time)
	// needsPeers is [bootstrapper.needsPeers].
	needsPeers func() bool
	// onReturn is [state.fence]. A test replaces it, to show that the fence is necessary.
	onReturn func(now time.Time)
}

func newState(c Config, members liveness.Members) *state {
	self, universe := c.Bus.Self(), addr.FromPrefix(c.Universe)
	st := &state{
		pool:      pool{self: self.Name, prefix: c.Universe, universe: universe, ring: ring.New(universe), volatile: c.Store == nil, replaceable: c.Replaceable},
		subnet:    c.DefaultSubnet,
		subnets:   subnets{used: make(map[netip.Prefix]time.Time)},
		bootstrap: c.Bootstrap,
		members:   members,
		isLeaf:    membership{c.Bus}.isLeaf,
		nicknames: map[peer.Name]string{self.Name: self.Nickname},
		rand:      c.Rand,
		log:       c.Log,
		liveness:  liveness.New(c.ReclaimAfter),
		role:      roleOf(c),
	}
	st.delay.length = c.ReuseAfter
	if self.Leaf {
		st.roster.Leaf = true
		st.liveness.SetLeaf()
	}
	st.roster.Declare(st.self, st.role)
	st.onReturn = st.fence
	return st
}

// view returns the current view of the cluster.
func (st *state) view() liveness.View {
	return liveness.View{
		Self: st.self, Members: st.members, Ring: st.ring, Usable: st.usable,
		Voters: st.roster.Voters(), Generation: st.roster.Generation().Number, Unsettled: st.roster.Unsettled(st.self),
		Unavailable: st.roster.UnavailableVoters(), StaleStore: st.staleStore,
	}
}

// ringChanged is called after the ring has been created, or has been changed by other peers.
func (st *state) ringChanged() {
	st.quietTicks = 0
	st.forgetNicknames()
	if t, nearLimit := st.ring.NearVersionLimit(); nearLimit && !st.nearLimit {
		st.nearLimit = true
		st.log.Warn("Weave Net peer has used half of its token versions; migrate it before the ranges that it grants become invalid",
			"peer", st.name(t.Peer), "version", t.Version)
	}
}

// announce publishes a change to our gossip that is not a change of the ring.
func (st *state) announce() {
	st.announced++
	st.dirty.state = true // only stored state is published
}

// recordGrant makes next the ring. Ring.Grant marks the ranges that it divides as unused, and other peers
// act on these numbers, so they are corrected at once.
func (st *state) recordGrant(next *ring.Ring) {
	st.changeTokens(next)
	st.reportFree(false)
}

// publishGrant is like recordGrant, and also tells all peers.
func (st *state) publishGrant(next *ring.Ring) {
	st.recordGrant(next)
	st.out.changes = true
}

// reportFree updates the number of free addresses in our tokens. Each update costs a version and a write
// to the store, so small changes are skipped unless exact is set. The numbers in the subnets of
// [Allocator.Spread] are always exact, because they tell whether an unreachable peer uses a network.
func (st *state) reportFree(exact bool) {
	if st.liveness.Fenced() {
		return // we do not know which addresses are in use
	}
	significant := func(t ring.Token, size, free uint64) bool {
		listed := st.subnets.isListed(t.At.Netip(st.is4()))
		st.out.changes = st.out.changes || listed && free == size // the network can now be removed without us
		return exact || listed || significantChange(t, size, free)
	}
	unused := st.reportsUnused()
	count := func(r addr.Range) uint64 {
		if unused {
			return r.Size().Uint64()
		}
		if t, ok := st.ring.Token(r.Start); ok && st.disputes.Overlaps(r) {
			return t.Free // the token may belong to the other claimant
		}
		n := st.free.Count(r)
		if n.Uint64() == math.MaxUint64 && n != r.Size() {
			return math.MaxUint64 - 1 // the maximum means that the whole range is free
		}
		return n.Uint64()
	}
	st.renewLaps()
	st.changeTokens(st.ring.Report(st.self, count, significant))
}

// renewLaps keeps our tokens from running out of versions for reports of free addresses; see package ring. It
// waits until the change will reach the peers that could reclaim the tokens.
func (st *state) renewLaps() {
	if st.liveness.HasMajority() || !st.liveness.Enabled() {
		st.changeTokens(st.ring.Renew(st.self))
	}
}

// allocateTo gives an address to owner. The address must not have another owner.
func (st *state) allocateTo(owner string, p netip.Prefix) {
	unused, idle := st.taken.Empty(), st.idle()
	st.put(owner, p)
	st.forgetLost(owner, func(lost netip.Prefix) bool { return lost.Addr() == p.Addr() })
	if unused && !st.taken.Empty() || idle && !st.idle() {
		st.reportFree(false) // other peers treat a ring with addresses in use differently
	}
	if !st.subnets.isListed(p.Addr()) {
		return
	}
	// If this peer fails, the other peers may remove a network in which its ranges appear to be unused.
	if r, ok := st.ring.RangeOf(addr.FromNetip(p.Addr())); ok && r.Peer == st.self && (unused || r.Free == r.Size().Uint64()) {
		st.reportFree(false)
		st.out.changes = true
	}
}

// fence stops this peer from using its ranges after a long absence, during which other peers may have
// reclaimed them. All allocations are unverified until [recovery] lifts the fence. Disputes remain until
// the other claimant's ring arrives again.
func (st *state) fence(now time.Time) {
	st.liveness.Fence(now)
	st.log.Warn("this host was offline for a long time; waiting for other peers to confirm its address ranges",
		"last_contact", st.liveness.Contact())
	for _, h := range st.allocated.all() {
		if st.universe.Contains(addr.FromNetip(h.Addr.Addr())) {
			st.allocated.remove(h.Owner, h.Addr.Addr())
			st.unverified.put(h.Owner, h.Addr)
		}
	}
	st.taken, st.conceded = space.Set{}, space.Set{}
	st.free, st.usable = space.Set{}, nil
	st.updateUsable()
	st.announce()
}

// setStaleStore records whether the store is known to be lost or an old copy. The mark is stored, so
// that a restart does not shorten the fence.
func (st *state) setStaleStore(stale bool) {
	if st.staleStore != stale {
		st.staleStore = stale
		st.dirty.state = true
	}
}

// supportsEpochs reports whether a peer is known to understand reclaimed ranges. Weave Net 2.8 does not.
func (st *state) supportsEpochs(p peer.Name) bool {
	return st.merger.Supports(p) || st.liveness.Supports(p) || !st.is4()
}

// settleDisputes removes the disputes that the current ring has resolved.
func (st *state) settleDisputes() {
	over := st.disputes.Settle(st.self, st.ring)
	for _, x := range over {
		st.log.Info("address range no longer in dispute", "at", x.At, "peer", st.name(x.Claimant), "ours", x.Won)
	}
	if len(over) > 0 {
		st.changeDisputes(st.disputes)
	}
}

// winDisputes ends our disputes with a dead peer in our favour, and reports whether there were any.
// raised computes the new version of our token from the version of the dead peer's token.
func (st *state) winDisputes(gone peer.Name, raised func(uint32) uint32) (won bool) {
	for _, d := range st.disputes {
		if d.Theirs.Peer != gone {
			continue
		}
		if next, err := st.ring.Assert(st.self, d.Theirs.At, raised(d.Theirs.Version)); err == nil {
			st.changeRing(next)
			won = true
		}
	}
	st.settleDisputes()
	return won
}

// significantChange reports whether a token's number of free addresses has changed enough to tell the
// other peers: the range has become full or empty, has stopped being so, or has changed by a sixteenth.
func significantChange(t ring.Token, size, free uint64) bool {
	if (t.Free == 0) != (free == 0) || (t.Free == size) != (free == size) {
		return true
	}
	diff := max(t.Free, free) - min(t.Free, free)
	return diff > size/16
}
