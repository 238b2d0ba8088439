package ipam

import (
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/reclaim"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// core is the allocator as a state machine: it changes its state, and notes what has to be stored and sent. It has no lock,
// goroutine or clock; the Allocator calls it under its lock.
type core struct {
	pool
	prefix    netip.Prefix // the universe
	subnet    netip.Prefix // default
	bootstrap Bootstrap
	targets   func() int
	members   liveness.Members
	rand      *rand.Rand
	log       *slog.Logger
	nicknames map[peer.Name]string

	waiting   waiting
	ownership ownership
	out       outbox

	elector   *paxos.Elector // nil: never votes
	resumed   bool           // the vote was begun by a previous run
	voting    bool
	voteTicks int // for how long

	released    bool              // all our ranges were given away
	successors  map[peer.Name]int // the peers that they were given to, and how often
	unconfirmed bool              // the ring is the stored or the configured one, and no peer has confirmed it yet
	confirmBy   time.Time         // when an unconfirmed ring is relied on all the same; zero: not before Run begins
	formerSeen  time.Time         // when a ring first had tokens of a previous run of ours, of which nothing is stored
	merged      bool              // a ring of another peer was, in this run

	liveness    *liveness.Tracker
	reclaimer   reclaim.Reclaimer
	lost        []Holding   // allocations that were not ours any more after an absence
	awaitOwners int         // ticks for which Verify still waits for unreachable range owners
	collection  *collection // rings for a takeover by the operator
	merger      conflict.Merger
	holdDown    conflict.HoldDown
	duplicate   conflict.DuplicateName
	faults      map[peer.Name]fault // rings that could not be merged, by sender

	announced uint64 // counts changes of what other peers are to hear besides the ring and the nicknames
	nearLimit bool   // it was logged that versions are used up
	rules     rules
}

// rules are what safety rests on, each independent of the others. Tests replace them by weaker ones, to show what each is
// good for.
type rules struct {
	quorum  func(*core) int        // of a vote of which the size is not configured
	fence   func(*core, time.Time) // what a peer does that was away for long
	reclaim func(r *ring.Ring, from, to peer.Name, epochs uint64) (*ring.Ring, []addr.Range)
}

// is4 reports whether the universe is one of IPv4.
func (c *core) is4() bool { return c.prefix.Addr().Is4() }

// view returns the cluster as it is now.
func (c *core) view() liveness.View {
	return liveness.View{Self: c.self, Members: c.members, Ring: c.ring, Usable: c.usable}
}

// known reports whether p is in the mesh, or this peer.
func (c *core) known(p peer.Name) bool { return p == c.self || c.members.Reachable(p) }

// ringChanged follows a ring that has come from other peers: a vote is over, and nicknames may be of no use any more.
func (c *core) ringChanged() {
	if c.elector != nil && c.hasRing() {
		c.elector = nil
		c.dirty.state = true
	}
	c.voting = c.voting && !c.hasRing()
	c.forgetNicknames()
	if t, nearLimit := c.ring.NearVersionLimit(); nearLimit && !c.nearLimit {
		c.nearLimit = true
		c.log.Warn("Weave Net peer has used half of its token versions; migrate it before the ranges that it grants become invalid",
			"peer", c.name(t.Peer), "version", t.Version)
	}
}

// reportFree updates the number of free addresses in our tokens. Small differences are not worth a version and a write,
// unless exact.
func (c *core) reportFree(exact bool) {
	if c.liveness.Fenced() {
		return // it is not known what is in use
	}
	significant := significantChange
	if exact {
		significant = nil
	}
	count := func(r addr.Range) uint64 {
		if t, ok := c.ring.Token(r.Start); ok && c.disputes.Overlaps(r) {
			return t.Free // not ours to change
		}
		n := c.free.Count(r)
		if n.Uint64() == math.MaxUint64 && n != r.Size() {
			return math.MaxUint64 - 1 // only a range that is free as a whole is reported as such
		}
		return n.Uint64()
	}
	c.changeRing(c.ring.Report(c.self, count, significant))
}

// significantChange reports whether other peers should hear of a number of free addresses unasked: if a range has become
// empty or full, or has ceased to be, and in steps of a sixteenth of the range.
func significantChange(t ring.Token, size, free uint64) bool {
	if (t.Free == 0) != (free == 0) || (t.Free == size) != (free == size) {
		return true
	}
	diff := max(t.Free, free) - min(t.Free, free)
	return diff > size/16
}

// dropGone removes from a received state what it tells of peers that are new to us, but neither reachable nor owners: they have
// left, and the sender has not noticed yet. Otherwise they would be gossiped for ever, since no peer drops them at the same time.
func (c *core) dropGone(s wire.State) {
	if s.Ring == nil { // a voter may own a range soon
		return
	}
	var owners []peer.Name
	gone := func(p peer.Name) bool {
		if p == s.CopyOf || c.known(p) {
			return false
		}
		if owners == nil {
			owners = s.Ring.Owners()
		}
		_, owns := slices.BinarySearch(owners, p)
		return !owns
	}
	maps.DeleteFunc(s.Nicknames, func(p peer.Name, _ string) bool { return c.nicknames[p] == "" && gone(p) })
	maps.DeleteFunc(s.Delays, func(p peer.Name, _ time.Duration) bool { return !c.liveness.Supports(p) && gone(p) })
}

// hearNicknames keeps the nicknames of other peers.
func (c *core) hearNicknames(nicknames map[peer.Name]string) {
	for n, nick := range nicknames {
		if n == c.self || len(c.nicknames) >= paxos.MaxVoters {
			continue
		}
		c.nicknames[n] = nick
	}
}

// forgetNicknames drops the nicknames and delays of peers that are neither reachable nor owners nor rivals.
func (c *core) forgetNicknames() {
	owners := c.ring.Owners()
	for n := range c.nicknames {
		if _, owns := slices.BinarySearch(owners, n); !owns && !c.known(n) && !c.disputes.HasRival(n) {
			delete(c.nicknames, n)
		}
	}
	if c.hasRing() { // before, a voter may own a range soon
		if c.liveness.ForgetDelays(c.view()).Announce {
			c.announce()
		}
	}
}

// name writes a peer for people.
func (c *core) name(p peer.Name) string {
	if nick := c.nicknames[p]; nick != "" {
		return fmt.Sprintf("%v(%s)", p, nick)
	}
	return p.String()
}

// announce has other peers hear of a change of what we know of them, or of ourselves.
func (c *core) announce() {
	c.announced++
	c.dirty.state = true // so that it is published
}

// takeOut empties the outbox.
func (c *core) takeOut() outbox {
	out := c.out
	c.out = outbox{}
	return out
}

// gossiped returns our state as other peers are to receive it. It shares nothing that changes.
func (c *core) gossiped() wire.State {
	s := wire.State{
		Nicknames: maps.Clone(c.nicknames), CopyOf: c.self, Merges: c.bootstrap.mode != bySeed,
		Delays: c.liveness.Delays(c.self), Reclaim: c.reclaimer.Announcement(), Contact: c.liveness.ContactToAnnounce(),
	}
	if c.hasRing() {
		s.Ring = c.ring
	} else if c.elector != nil {
		s.Claims = c.elector.Claims()
	}
	return s
}

// condition is a reason not to use, allocate, donate or reclaim addresses. Conditions come and go independently; a set of them is
// their sum.
type condition uint8

const (
	released      condition = 1 << iota // all ranges were given to other peers
	noRing                              // there is no address ring yet
	duplicateName                       // another running peer has our name, or our store is an old copy
	fenced                              // a majority has to confirm the ring, after a long absence
	unconfirmed                         // the ring is the stored or the configured one, and no peer has confirmed it yet
	holdDown                            // peers may use addresses of ours, and ask for them first
	cutOff                              // without a majority for so long that others may reclaim our ranges
)

// The conditions that block an action.
const (
	blocksUse        = noRing | fenced | unconfirmed                   // relying on what the ring says
	blocksAllocation = blocksUse | released | duplicateName | holdDown // of new addresses, here
	blocksDonation   = blocksUse | released | duplicateName | cutOff   // of ranges, to other peers
	blocksReclaim    = blocksUse | released | cutOff                   // of unreachable peers, by us or with our vote
)

// String returns the first reason as text. It is empty if there is none.
func (x condition) String() string {
	switch first := x & -x; first {
	case released:
		return "the address space was released"
	case noRing:
		return "there is no address ring yet"
	case duplicateName:
		return "duplicate peer name or outdated store; allocation is paused"
	case fenced:
		return "this host was offline for a long time and is waiting for a majority to confirm its address ranges; use 'rmpeer' for dead peers"
	case unconfirmed:
		return "waiting for a peer to confirm the address ring"
	case holdDown:
		return "hold-down: waiting for other peers to claim the addresses that they already use"
	case cutOff:
		return "no majority of the address space has been reachable for a long time, so other peers may reclaim this host's ranges; use 'rmpeer' for dead peers"
	}
	return ""
}

// blocked returns those of list that hold.
func (c *core) blocked(list condition) (now condition) {
	now = when(c.released, released) | when(!c.hasRing(), noRing) | when(c.duplicate.Detected(), duplicateName) |
		when(c.liveness.Fenced(), fenced) | when(c.unconfirmed, unconfirmed) | when(c.holdDown.Active(), holdDown) |
		when(c.liveness.CutOff(), cutOff)
	return now & list
}

// when returns x if it holds.
func when(holds bool, x condition) condition {
	if holds {
		return x
	}
	return 0
}
