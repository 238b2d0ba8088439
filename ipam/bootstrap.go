package ipam

import (
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// phaseTicks is the length of each of the first two phases of a vote whose size is not configured. The
// first phase requires all reachable peers, and the second phase a majority of them.
const phaseTicks = 4

// voteTimeout is how long the first phase waits for the last reachable peer.
const voteTimeout = 3 * time.Second

// bootstrapper creates the first ring, from configured seeds, by a Paxos vote or on request. See section 3.3 of
// docs/protocol/weavenet-ipam.md.
type bootstrapper struct {
	*state
	targets func() int // the number of configured peers; nil if neither the Config nor the bus knows it
	// defaultQuorum is openQuorum. A test replaces it, to show that Weave Net's rule is unsafe.
	defaultQuorum func() int

	elector   *paxos.Elector // nil if this peer does not vote, or the vote is over
	resumed   bool           // a previous run began the vote
	voting    bool
	voteBegan time.Time
	voteTicks int  // since the vote began
	impatient bool // a tick has come after every healthy peer should have voted
}

func newBootstrapper(st *state, c Config) *bootstrapper {
	b := &bootstrapper{state: st, targets: c.Targets}
	b.defaultQuorum = b.openQuorum
	if c.Bootstrap.mode == byConsensus {
		b.elector = paxos.New(paxos.Voter{Name: st.self, UID: c.Bus.Self().UID})
	}
	return b
}

// hasVoted reports whether this peer has taken part in a vote that is still undecided.
func (b *bootstrapper) hasVoted() bool { return b.elector != nil && b.elector.TakesPart() }

// stopVoting ends this peer's part in the vote permanently.
func (b *bootstrapper) stopVoting() {
	b.dirty.state = b.dirty.state || b.elector != nil
	b.voting, b.elector = false, nil
}

// startVote begins a vote, unless there is a ring or a vote already. It is called when a call needs the
// ring.
func (b *bootstrapper) startVote(now time.Time) {
	if b.hasRing() || b.voting || b.blocked(released|overlap) != 0 {
		return
	}
	b.voting, b.voteBegan = true, now
	if b.elector == nil {
		b.out.broadcast = true // an observer only announces that it has no ring
		return
	}
	b.elector.SetQuorum(b.quorum())
	b.propose(now)
}

// quorum returns the number of voters that must agree.
func (b *bootstrapper) quorum() int {
	if b.bootstrap.size > 0 {
		return paxos.QuorumOf(b.bootstrap.size)
	}
	return b.defaultQuorum()
}

// targetCount returns the number of configured peers, or 0 if that number is unknown.
func (b *bootstrapper) targetCount() int {
	if b.targets == nil {
		return 0
	}
	return max(b.targets(), 0)
}

// targetQuorum returns Weave Net's quorum, which is a majority of our targets and this peer.
func (b *bootstrapper) targetQuorum() int { return paxos.QuorumOf(b.targetCount() + 1) }

// openQuorum returns the quorum of a vote whose size is not configured. At first, all reachable peers
// must agree. Any two such votes have a voter in common even if peers join between them, which is not
// true of two majorities of a growing cluster. After a few seconds, one of three or more peers may be
// missing, so that a host with a sick disk delays nobody. Such a quorum still meets every earlier quorum
// of two or more. The quorum later shrinks to targetQuorum, in case more peers never vote.
func (b *bootstrapper) openQuorum() int {
	least := b.targetQuorum()
	switch {
	case b.voteTicks >= 2*phaseTicks:
		return least
	case b.voteTicks >= phaseTicks:
		return max(least, paxos.QuorumOf(b.members.Count()))
	case b.impatient:
		return max(least, paxos.QuorumOf(b.members.Count()), b.members.Count()-1)
	}
	return max(least, b.members.Count())
}

// tick continues an undecided vote.
func (b *bootstrapper) tick(now time.Time) {
	if !b.voting || b.blocked(overlap) != 0 {
		return
	}
	b.voteTicks++
	b.impatient = now.Sub(b.voteBegan) >= voteTimeout
	if b.elector != nil {
		b.elector.SetQuorum(b.quorum())
		// If many voters proposed at every tick, each proposal would be superseded before it had a quorum.
		// A voter that has been outbid therefore usually waits for the higher proposal.
		if b.elector.Outbid() && b.rand.IntN(1+b.elector.Known()/4) > 0 {
			b.out.broadcast = true // our promise may have been lost
			b.conclude(now)
			return
		}
	}
	b.propose(now)
}

// propose starts another round of the vote. An observer only repeats that it has no ring.
func (b *bootstrapper) propose(now time.Time) {
	b.out.broadcast = true
	if b.elector == nil {
		return
	}
	b.elector.Propose()
	b.dirty.state = true
	b.conclude(now)
}

// receive handles a state without a ring (section 2.6). from is 0 if the sender is unknown.
func (b *bootstrapper) receive(from peer.Name, s wire.State, now time.Time) {
	if (b.hasRing() || s.IsQuery()) && from != 0 && from != b.self {
		b.out.update(from)
	}
	switch {
	case b.hasRing(), b.blocked(overlap) != 0:
	case s.Claims != nil:
		b.learn(s.Claims, now)
	case from != 0 && b.elector != nil:
		b.startVote(now)
	}
}

// learn merges the claims of other voters, and responds to their proposals.
func (b *bootstrapper) learn(claims paxos.Claims, now time.Time) {
	if b.elector == nil || !b.elector.Learn(claims) {
		return
	}
	if b.voting {
		b.elector.SetQuorum(b.quorum())
	}
	b.dirty.state = true
	if b.elector.Think() {
		b.out.broadcast = true
	}
	b.conclude(now)
}

// conclude creates the ring if the vote is decided.
func (b *bootstrapper) conclude(now time.Time) {
	value, ok := b.elector.Consensus()
	if !ok {
		return
	}
	r := ring.Divide(b.universe, value.Peers)
	b.install(r, b.votedFor(r), now)
	b.out.broadcast = true
	b.wake(now) // adopted addresses have waited longer than the current call
}

// votedFor reports whether a ring is the result of a vote in which this run, and no previous run, took
// part. Otherwise the ring may be old, and other peers may have reclaimed our ranges.
func (b *bootstrapper) votedFor(r *ring.Ring) bool {
	if b.elector == nil || b.resumed {
		return false
	}
	claims, self := b.elector.Claims(), b.elector.Self()
	for v := range claims {
		if v.Name == self.Name && v != self {
			return false
		}
	}
	if slices.Equal(claims[self].Value.Peers, r.Seeds) {
		return true
	}
	// A quorum can decide without us, so the ring may arrive before we have accepted it. In that case
	// another peer was voting too, and nobody has changed our tokens yet.
	return b.elector.TakesPart() && b.elector.Known() > 1 && !b.changedOurs(r)
}

// changedOurs reports whether any of our tokens in a ring has changed since it was created.
func (b *bootstrapper) changedOurs(r *ring.Ring) bool {
	return slices.ContainsFunc(r.Tokens, func(t ring.Token) bool { return t.Peer == b.self && t.Version > 0 })
}

// useSeeds creates the ring from the configured seeds, unless there is a ring already. A previous run
// may have released our ranges or lost its store, so if we have targets, one of them must confirm the
// ring.
func (b *bootstrapper) useSeeds(now time.Time) {
	if b.bootstrap.mode == bySeed && !b.hasRing() && b.blocked(released|overlap) == 0 {
		b.install(ring.Divide(b.universe, b.bootstrap.seeds), true, now)
		b.unconfirmed = b.targetCount() > 0
		b.out.broadcast = true
	}
}

// found creates a ring in which this peer owns everything.
func (b *bootstrapper) found(now time.Time) {
	b.install(ring.Divide(b.universe, []peer.Name{b.self}), true, now)
	b.out.broadcast = true
	b.wake(now)
}

// install makes r our first ring. fresh reports that the ring has only just been created.
func (b *bootstrapper) install(r *ring.Ring, fresh bool, now time.Time) {
	fresh = fresh || b.former != nil && !b.changedOurs(r) // the store is intact, and has an older ring
	b.changeRing(r)
	b.elders = r.Owners()
	if b.hasRing() {
		b.stopVoting()
		b.dropFormer()
	}
	b.ringChanged()
	b.log.Info("address ring initialized", "range", b.prefix, "seeds", b.names(r.Seeds), "tokens", len(r.Tokens))
	own := b.ring.Owned(b.self)
	now = now.Round(0)
	switch {
	case len(own) == 0 || b.alone():
		return
	case fresh:
		if b.liveness.WasAway(b.view(), now) { // the vote took long
			b.onReturn(now)
		}
		return
	}
	b.log.Warn("address ring contains ranges from a previous run whose state was lost; only adopted addresses are known to be in use",
		"ranges", len(own))
	if b.liveness.Enabled() {
		b.liveness.AssumeAway(b.view(), now) // we do not know how long we were away
		b.setStaleStore(true)
		b.onReturn(now)
	}
}
