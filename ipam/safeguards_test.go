package ipam

import (
	"context"
	"log/slog"
	"math"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// The simulations reach most of the safeguards in this file only in rare interleavings, or have a
// second safeguard that hides the loss of the first. These tests set up each situation directly.

var fivePeers = []peer.Name{p(1), p(2), p(3), p(4), p(5)}

// reachablePeers is the membership of a mesh.
type reachablePeers struct{ list []peer.Name }

func (m *reachablePeers) Reachable(p peer.Name) bool { return slices.Contains(m.list, p) }
func (m *reachablePeers) Count() int                 { return len(m.list) }
func (m *reachablePeers) Names() []peer.Name         { return m.list }

// A voterRig is the core of the first of five voters. It owns 10.32.0.0/26.
type voterRig struct {
	*core

	t    *testing.T
	mesh *reachablePeers
	now  time.Time
}

func voterConfig() Config {
	return Config{
		Bus:          gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: p(1), UID: 1}),
		Universe:     netip.MustParsePrefix("10.32.0.0/24"),
		Bootstrap:    Seed(fivePeers...),
		ReclaimAfter: time.Hour,
		Store:        new(MemStore),
		Log:          slog.New(slog.DiscardHandler),
	}
}

func newVoterRig(t *testing.T) *voterRig {
	config, err := voterConfig().withDefaults()
	require.NoError(t, err)
	r := &voterRig{t: t, mesh: &reachablePeers{fivePeers}, now: testTime}
	r.core, err = newCore(config, r.mesh, stored{})
	require.NoError(t, err)
	r.boot.useSeeds(r.now)

	state := &roster.State{Roster: roster.Roster{Generation: roster.Serial{Number: 10, Peer: p(1)}}, Members: map[peer.Name]roster.Member{}}
	delays := map[peer.Name]time.Duration{}
	for _, name := range fivePeers {
		state.Voters = append(state.Voters, roster.Voter{Peer: name, Term: 10})
		state.Members[name] = roster.Member{Role: roster.Candidate, Version: 1, Since: 10}
		delays[name] = time.Hour
	}
	r.roster.Restore(state)
	r.liveness.LearnDelays(r.self, 0, delays)

	r.start(r.now)
	r.hear(r.stateOf(p(2)))
	r.settle()
	return r
}

// settle discards the changes and messages so far, as if they had been stored and sent.
func (r *voterRig) settle() {
	r.change()
	r.takeOut()
}

// observe updates what the peer knows about the reachable peers, without beginning a ballot.
func (r *voterRig) observe(reachable ...peer.Name) {
	r.mesh.list = reachable
	r.now = r.now.Add(tick)
	r.liveness.Observe(r.view(), true, r.now)
}

// stateOf returns the state of a peer that agrees with us.
func (r *voterRig) stateOf(name peer.Name) wire.State {
	s := r.gossiped()
	s.CopyOf = name
	s.Reclaim = wire.Announcement{}
	s.Contact = time.Time{}
	return s
}

func (r *voterRig) hear(s wire.State) { require.NoError(r.t, r.receive(s.CopyOf, s, r.now)) }

func (r *voterRig) editRoster(edit func(*roster.State)) {
	s := r.roster.State()
	edit(s)
	r.roster.Restore(s)
}

func (r *voterRig) promiseToReclaim(name peer.Name) {
	r.promises.held = map[peer.Name]wire.Proposal{p(2): {Round: 1, Epochs: 1, Peers: []peer.Name{name}}}
}

// reclaimedBy returns our ring after one peer has reclaimed the ranges of another.
func (r *voterRig) reclaimedBy(heir, gone peer.Name) *ring.Ring {
	next, _ := r.ring.Reclaim(gone, heir, 1)
	return next
}

// patchFor returns a message with the difference between our ring and next.
func (r *voterRig) patchFor(next *ring.Ring) wire.State {
	return wire.State{Patches: &wire.Patches{Ring: next.ID(), List: next.Patches(next.Changed(r.ring))}}
}

func (r *voterRig) useAddress() { r.allocateTo(web.Owner, web.Addr) }

func TestWhatIsNoConfirmation(t *testing.T) {
	for name, send := range map[string]func(*voterRig, wire.State){
		"direct": nil,
		"relayed": func(r *voterRig, s wire.State) {
			require.NoError(t, r.receive(p(4), s, r.now))
		},
		"no roster": func(r *voterRig, s wire.State) {
			s.Roster = nil
			r.hear(s)
		},
		"promise to reclaim us": func(r *voterRig, s wire.State) {
			s.Reclaim.Promises = map[peer.Name]wire.Proposal{p(4): {Round: 1, Epochs: 1, Peers: []peer.Name{r.self}}}
			r.hear(s)
		},
		"proposal to reclaim us": func(r *voterRig, s wire.State) {
			s.Reclaim.Proposal = wire.Proposal{Round: 1, Epochs: 1, Peers: []peer.Name{r.self}}
			r.hear(s)
		},
		"earlier roster": func(r *voterRig, s wire.State) {
			s.Roster.Generation.Number--
			r.hear(s)
		},
		"later roster, which the first peer has not confirmed": func(r *voterRig, s wire.State) {
			s.Roster.Generation.Number++
			r.hear(s)
		},
		"more ranges, which the first peer has not confirmed": func(r *voterRig, s wire.State) {
			s.Ring, _ = s.Ring.Transfer(p(3), p(1))
			r.hear(s)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newVoterRig(t)
			r.fence(r.now)
			r.observe(fivePeers...)
			r.observe(fivePeers...)
			r.hear(r.stateOf(p(2)))

			if send == nil {
				r.hear(r.stateOf(p(3)))
			} else {
				send(r, r.stateOf(p(3)))
			}
			require.Equal(t, send != nil, r.liveness.Fenced())
		})
	}
}

// Otherwise a later ballot could miss a range that the fenced peer has been given.
func TestFencedPeerSendsItsRingToWitnesses(t *testing.T) {
	r := newVoterRig(t)
	r.fence(r.now)
	r.observe(fivePeers...)

	r.recovery.observe(r.now.Add(tick))
	require.Equal(t, fivePeers[1:], named(r.takeOut().updates))
	require.False(t, r.recovery.rosterInput(r.now).MayReclaim)
}

func TestRoleOfPeer(t *testing.T) {
	config := voterConfig()
	require.Equal(t, roster.Candidate, roleOf(config))
	config.Store = nil
	require.Equal(t, roster.Substitute, roleOf(config), "it would forget its promises")

	r := newVoterRig(t)
	r.promiseToReclaim(p(5))
	require.Equal(t, roster.Reclaiming, r.currentRole())

	r.release(r.transfers.successor(fivePeers))
	require.Equal(t, roster.Unavailable, r.roster.Role(r.self))
}

// Its resignation is safe only if it never responds to a ballot again.
func TestReleasedPeerDoesNotVote(t *testing.T) {
	r := newVoterRig(t)
	r.release(r.transfers.successor(fivePeers))

	s := r.stateOf(p(2))
	s.Roster.Promised = roster.Ballot{Number: 1, Peer: p(2)}
	r.hear(s)
	require.False(t, r.roster.Busy())
}

// Release 0.9 proposes a reclaim while the roster has no voters. It can commit that with the promises of other
// peers, so no voters must be elected in the meantime.
func TestProposalGetsNoPromiseAndDelaysTheElection(t *testing.T) {
	r := newVoterRig(t)
	r.roster.Reset()

	s := r.stateOf(p(2))
	s.Reclaim.Proposal = wire.Proposal{Round: 1, Epochs: 1, Peers: []peer.Name{p(5)}}
	s.Roster.Members[p(2)] = roster.Member{Role: roster.Reclaiming, Version: 1}
	r.mesh.list = fivePeers[:4]
	for end := r.now.Add(2 * time.Hour); r.now.Before(end); r.now = r.now.Add(tick) {
		r.hear(s)
		r.recovery.observe(r.now)
	}
	require.Empty(t, r.gossiped().Reclaim.Promises)
	require.False(t, r.roster.Busy())
	require.Contains(t, r.recovery.reclaimBlocked(r.now), "upgrade all hosts")

	s.Reclaim.Proposal = wire.Proposal{Round: 2}
	s.Roster.Members[p(2)] = roster.Member{Role: roster.Candidate, Version: 2}
	r.hear(s)
	r.recovery.observe(r.now)
	require.True(t, r.roster.Busy())
}

func TestWhatEndsPromise(t *testing.T) {
	hearRound := func(from peer.Name, round uint64) func(*voterRig) {
		return func(r *voterRig) {
			s := r.stateOf(from)
			s.Reclaim.Round = round
			r.hear(s)
		}
	}
	loseProposer := func(r *voterRig) {
		r.observe(p(1), p(3), p(4))
		r.recovery.tickPromises()
	}

	for name, test := range map[string]struct {
		event func(*voterRig)
		ends  bool
	}{
		"delayed message":       {event: hearRound(p(2), 0)},
		"same round":            {event: hearRound(p(2), 1)},
		"round of another peer": {event: hearRound(p(3), 2)},
		"unreachable proposer":  {event: loseProposer},

		"later round": {event: hearRound(p(2), 2), ends: true},
		"removed proposer": {ends: true, event: func(r *voterRig) {
			r.changeRing(r.reclaimedBy(p(3), p(2)))
			loseProposer(r)
		}},
		"elected voters": {ends: true, event: func(r *voterRig) {
			s := r.stateOf(p(3))
			s.Roster.Generation.Number++
			r.hear(s)
		}},
	} {
		r := newVoterRig(t)
		r.promiseToReclaim(p(5))

		test.event(r)
		require.Equal(t, !test.ends, r.gossiped().Reclaim.Includes(p(5)), name)
		require.Equal(t, test.ends, len(r.saved().Promises) == 0, name)
	}
}

// The proposer may never become our neighbour, and only its own state ends the promise.
func TestPromiseMakesPeerAskTheProposer(t *testing.T) {
	r := newVoterRig(t)
	r.promiseToReclaim(p(5))

	r.recovery.tickPromises()
	require.Equal(t, []peer.Name{p(2)}, named(r.takeOut().queries))
}

func TestAdviceAboutOwnerThatIsNeverReclaimed(t *testing.T) {
	for advice, spoil := range map[string]func(*voterRig){
		"cannot be reclaimed automatically; use 'rmpeer'": func(r *voterRig) { r.roster.MarkLegacy(p(5)) },
		"were reclaimed too often; use 'rmpeer'": func(r *voterRig) {
			worn := *r.ring
			worn.Tokens = slices.Clone(worn.Tokens)
			worn.Tokens[4].Version = math.MaxUint32
			r.changeRing(&worn)
		},
	} {
		r := newVoterRig(t)
		for range time.Hour/tick + 1 {
			r.observe(fivePeers[:4]...)
		}
		require.Empty(t, r.recovery.reclaimBlocked(r.now))

		spoil(r)
		require.Contains(t, r.recovery.reclaimBlocked(r.now), advice)
	}
}

func TestRosterEndsWithItsRing(t *testing.T) {
	r := newVoterRig(t)
	r.merging.leaveRing(conflict.Offer{Ring: ring.Divide(r.universe, []peer.Name{p(9)})}, testTime)
	require.False(t, r.roster.Active())
}

func TestBallotTakesNoAddressInUse(t *testing.T) {
	r := newVoterRig(t)
	r.useAddress()
	require.False(t, r.recovery.applyValue(&roster.Value{Ring: r.reclaimedBy(p(2), p(1))}))
}

func TestHeirWaitsForClaims(t *testing.T) {
	r := newVoterRig(t)
	s := r.stateOf(p(2))
	s.Ring = r.reclaimedBy(p(1), p(5))
	s.Roster.Generation.Number++
	s.Roster.Reclaimed = []peer.Name{p(5)}

	r.hear(s)
	require.Equal(t, holdDown, r.blocked(blocksAllocation))
}

func TestOpenBallotDoesNotUndoTakeover(t *testing.T) {
	r := newVoterRig(t)
	r.observe(fivePeers[:4]...)
	value := &roster.Value{Roster: roster.Roster{Reclaimed: []peer.Name{p(5)}}, Ring: r.reclaimedBy(p(2), p(5))}
	r.editRoster(func(s *roster.State) { s.Value = value })

	_, err := r.takeover.take(p(5), r.mesh.list, r.now)
	require.NoError(t, err)
	owned := r.ring.Owned(r.self)

	require.True(t, r.recovery.applyValue(value))
	require.Equal(t, owned, r.ring.Owned(r.self))
}

func TestAnyMessageEndsAbsence(t *testing.T) {
	r := newVoterRig(t)
	for _, s := range []wire.State{r.stateOf(p(5)), r.patchFor(r.ring)} {
		r.observe(fivePeers[:4]...)
		require.NoError(t, r.receive(p(5), s, r.now))

		_, absent := r.liveness.AbsentSince(p(5))
		require.False(t, absent)
	}
}

func TestWhatPreventsGrant(t *testing.T) {
	for name, prevent := range map[string]func(*voterRig){
		"nothing":                      nil,
		"recipient is being reclaimed": func(r *voterRig) { r.promiseToReclaim(p(3)) },
		"lease has expired since the last tick": func(r *voterRig) {
			r.liveness.ResetContact(r.now.Add(-time.Hour))
		},
		"recipient in our minority counts another majority": func(r *voterRig) {
			r.observe(p(1), p(3))
			r.roster.MarkLegacy(p(3))
		},
	} {
		r := newVoterRig(t)
		before := r.ring.Owned(r.self)
		if prevent != nil {
			prevent(r)
		}

		a := &Allocator{core: r.core, now: func() time.Time { return r.now }}
		a.requested(p(3), r.universe)
		require.Equal(t, prevent != nil, slices.Equal(before, r.ring.Owned(r.self)), name)
	}
}

func TestPeerInMinorityKeepsItsTokens(t *testing.T) {
	r := newVoterRig(t)
	r.observe(p(1), p(2))
	worn := *r.ring
	worn.Tokens = slices.Clone(worn.Tokens)
	worn.Tokens[0].Version = ring.LaterLap(ring.Later(0, 40), 1) + 5000
	r.changeRing(&worn)

	r.renewLaps()
	require.Same(t, &worn, r.ring, "further laps could overtake a reclaim")

	r.liveness.AssumeAway(r.view(), r.now)
	r.release(r.transfers.successor(r.mesh.list))
	require.True(t, r.ring.HasOwner(r.self), "the successor would use them under its own lease")
}

func TestWhatPatchCannotDo(t *testing.T) {
	for name, spoil := range map[string]func(*voterRig, *wire.State){
		"nothing":       nil,
		"another ring":  func(_ *voterRig, s *wire.State) { s.Patches.Ring++ },
		"first ring":    func(r *voterRig, _ *wire.State) { r.merging.merged = false },
		"fenced":        func(r *voterRig, _ *wire.State) { r.fence(r.now) },
		"expired lease": func(_ *voterRig, s *wire.State) { s.Age = 3600 },
		"address in use": func(r *voterRig, s *wire.State) {
			r.useAddress()
			*s = r.patchFor(r.reclaimedBy(p(2), p(1)))
		},
		"dispute": func(r *voterRig, _ *wire.State) {
			r.useAddress()
			claim := r.stateOf(p(2))
			claim.Ring = r.reclaimedBy(p(2), p(1))
			r.hear(claim)
		},
		"our token from another run": func(r *voterRig, s *wire.State) {
			ahead := *r.ring
			ahead.Tokens = slices.Clone(ahead.Tokens)
			ahead.Tokens[0].Version += 10
			*s = r.patchFor(&ahead)
		},
	} {
		r := newVoterRig(t)
		next, _ := r.ring.Transfer(p(4), p(3))
		s := r.patchFor(next)
		if spoil != nil {
			spoil(r, &s)
		}
		r.settle()

		require.NoError(t, r.receive(p(3), s, r.now))
		require.True(t, r.ring.HasOwner(p(4)) == (spoil != nil), name)
		require.Equal(t, spoil != nil, slices.Contains(named(r.takeOut().queries), p(3)), "%s: ask for the whole ring", name)
	}
}

func TestPatchSupportOfEarlierRunIsIgnored(t *testing.T) {
	s := newPatchSupport(voterConfig().Bus)
	s.learn(map[peer.Name]peer.UID{p(1): 99})
	require.Equal(t, map[peer.Name]peer.UID{p(1): 1}, s.list())
}

func TestVotesAreStored(t *testing.T) {
	r := newVoterRig(t)
	r.resign(p(5))
	require.True(t, r.dirty.state, "a resignation")

	r = newVoterRig(t)
	for !r.liveness.Contact().After(testTime) {
		r.settle()
		r.now = r.now.Add(tick)
		r.recovery.applyLiveness(r.liveness.UpdateContact(r.view(), true, r.now), r.now)
	}
	r.settle()
	r.now = r.now.Add(time.Hour / 8)
	r.recovery.applyLiveness(r.liveness.UpdateContact(r.view(), true, r.now), r.now)
	require.True(t, r.dirty.state, "the last contact")

	peers := voters(t)
	proposer, acceptor := peers[0], peers[1]
	proposer.change()
	proposer.boot.startVote(testTime)
	require.True(t, proposer.dirty.state, "a proposal for the first ring")

	acceptor.change()
	acceptor.boot.learn(proposer.gossiped().Claims, testTime)
	require.True(t, acceptor.dirty.state, "a promise")
}

func TestMessagesWaitForFailedCommit(t *testing.T) {
	config := voterConfig()
	store := config.Store.(*MemStore)
	a, err := New(config)
	require.NoError(t, err)
	a.core.out.update(p(2))

	store.Fail(syscall.ENOSPC)
	a.flush()
	require.True(t, a.sendQueue.empty())

	store.Fail(nil)
	a.flush()
	require.Equal(t, []peer.Name{p(2)}, named(a.sendQueue.updates))
}

func TestRunCommitsOnceMoreWhenItStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config := voterConfig()
		store := config.Store.(*MemStore)
		store.Fail(syscall.ENOSPC)
		a, err := New(config)
		require.NoError(t, err)

		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			time.Sleep(time.Second)
			store.Fail(nil)
			cancel()
		}()
		require.NoError(t, a.Run(ctx))

		saved, err := store.Load()
		require.NoError(t, err)
		require.NotNil(t, saved.State)
	})
}
