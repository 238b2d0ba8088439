package roster

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func TestBallotNeedsMajorityInBothPhases(t *testing.T) {
	c := newCluster(5)
	one, two, three := c.nodes[1], c.nodes[2], c.nodes[3]
	c.down[4] = true
	c.down[5] = true

	require.Equal(t, names{2, 3}, slices.Compact(slices.Sorted(slices.Values(one.tick().Send))))
	one.exchange(two)
	one.exchange(two)
	for range responseTicks + 1 {
		one.tick()
	}
	require.Nil(t, one.State().Value, "two of five voters have promised")

	one.exchange(three)
	require.NotNil(t, one.State().Value)

	one.exchange(two)
	one.exchange(two)
	require.False(t, one.hasDecided(), "two of five voters have accepted")

	fx := one.exchange(three)
	require.True(t, fx.Broadcast)
	require.True(t, fx.Replaced)
	require.Equal(t, names{1, 2, 3}, one.Voters())
	require.Equal(t, names{4, 5}, one.Absent())
	require.False(t, one.Busy())
}

func TestLatePromiseIsNoVote(t *testing.T) {
	_, one, two, three := newTrio()
	one.prepare()
	three.hear(one)
	promise := three.State()

	one.exchange(two)
	for range responseTicks {
		one.tick()
	}
	require.NotNil(t, one.State().Value)

	one.receive(3, promise)
	require.False(t, one.hasDecided(), "peer 3 has not seen the value")

	one.exchange(three)
	require.True(t, one.hasDecided())
}

func TestStateWithoutOurBallotIsNoPromise(t *testing.T) {
	c, one, two, _ := newTrio()
	c.down[3] = true
	one.prepare()

	one.hear(two)
	require.Nil(t, one.State().Value)
}

// A peer adopts the value of a lower ballot too, but its promise forbids it to vote for that value.
func TestHigherBallotEndsOurBallot(t *testing.T) {
	_, one, two, three := newTrio()
	one.prepare()
	one.exchange(two, three)
	two.prepare()

	one.exchange(two)
	require.Equal(t, peer.Name(2), two.state.Promised.Peer, "a promise never decreases")
	require.Equal(t, peer.Name(2), one.state.Promised.Peer)

	one.exchange(three)
	require.False(t, one.hasDecided())
	require.Equal(t, peer.Name(1), one.State().Accepted.Peer, "only its proposer gives a ballot a value")
}

func TestBallotsOfOneRoundAreOrderedByName(t *testing.T) {
	_, one, two, three := newTrio()
	one.prepare()
	two.prepare()

	three.hear(one)
	three.hear(two)
	three.hear(one)
	require.Equal(t, Ballot{1, 2}, three.State().Promised)

	one.hear(three)
	one.prepare()
	require.Equal(t, Ballot{2, 1}, one.State().Promised)
}

func TestProposerAdoptsValueOfHighestBallot(t *testing.T) {
	older := &State{Promised: Ballot{1, 2}, Accepted: Ballot{1, 2}, Value: &Value{Roster: Roster{Generation: Serial{7, 2}}}}
	newer := &State{Promised: Ballot{2, 3}, Accepted: Ballot{2, 3}, Value: &Value{Roster: Roster{Generation: Serial{6, 3}}}}
	older.Generation = Serial{1, 1}
	newer.Generation = Serial{1, 1}

	for _, order := range [][]*State{{older, newer}, {newer, older}} {
		_, one, two, three := newTrio()
		for _, s := range order {
			one.receive(s.Promised.Peer, s)
		}

		one.prepare()
		one.exchange(two, three)
		one.exchange(two)
		require.Equal(t, newer.Value.Generation, one.Generation())
	}
}

func TestBallotOfEarlierGenerationIsIgnored(t *testing.T) {
	_, one, two, three := newTrio()
	one.prepare()
	one.exchange(two, three)
	one.exchange(two)
	decided := one.Generation()

	one.hear(two)
	require.Equal(t, decided, one.Generation())
	require.False(t, one.Busy())
	require.Nil(t, one.State().Value)
}

func TestLaterGenerationEndsOurBallot(t *testing.T) {
	_, one, two, three := newTrio()
	one.prepare()
	two.prepare()
	two.exchange(one, three)
	two.exchange(three)
	one.prepare()

	require.True(t, one.hear(two).Replaced)
	require.Empty(t, one.tick().Send)
	require.Equal(t, two.Generation(), one.Generation())
}

// The caller stores the state only if Announce is set. A step that a crash undoes after its message
// has left could let two values be decided.
func TestEveryStepIsStored(t *testing.T) {
	_, one, two, three := newTrio()

	require.True(t, one.prepare().Announce, "prepare")

	promise := two.hear(one)
	require.True(t, promise.Announce, "promise")
	require.Equal(t, names{1}, promise.Send)

	require.True(t, one.exchange(two, three).Announce, "propose")
	require.True(t, two.hear(one).Announce, "accept")
	require.False(t, two.hear(one).Announce, "duplicate")
	require.True(t, one.hear(two).Announce, "decide")
	require.True(t, two.hear(one).Announce, "learn")
}

func TestSilentPeerLosesItsVote(t *testing.T) {
	_, one, two, _ := newTrio()
	one.prepare()
	one.exchange(two)

	require.Contains(t, one.tick().Send, peer.Name(3), "one lost message is repeated")
	require.Nil(t, one.State().Value)

	require.Equal(t, names{3}, one.tick().Unresponsive)
	require.Equal(t, Unavailable, one.Role(3))

	one.exchange(two)
	require.Equal(t, names{1, 2}, one.Voters())
}

func TestPeerThatWasNotAskedGetsNoVote(t *testing.T) {
	c, one, two, _ := newTrio()
	c.down[3] = true
	one.prepare()

	c.down[3] = false
	one.exchange(two)
	require.Equal(t, names{1, 2}, one.State().Value.Seated())
}

func TestVotersTakeTurns(t *testing.T) {
	c, one, two, three := newTrio()
	one.tick()
	require.False(t, one.Busy(), "the roster is up to date")

	c.down[3] = true
	two.tick()
	require.False(t, two.Busy(), "peer 1 is more senior")
	two.tick()
	require.True(t, two.Busy())

	// An open ballot has to be completed even if its reason has disappeared.
	c.down[3] = false
	one.hear(two)
	for range patienceTicks {
		one.tick()
		require.Equal(t, two.name, one.state.Promised.Peer)
	}
	one.tick()
	require.Equal(t, one.name, one.state.Promised.Peer)

	c.down[1] = true
	c.down[2] = true
	three.tick()
	require.False(t, three.Busy(), "a ballot without a majority would only unsettle the roster")
}

func TestPeerWithoutVoteAsksAboutOpenBallot(t *testing.T) {
	c, one, _, three := newTrio()
	c.edit(func(s *State) { s.Voters = s.Voters[:2] })
	one.prepare()
	three.hear(one)

	for range patienceTicks {
		require.Empty(t, three.tick().Ask)
	}

	fx := three.tick()
	require.Equal(t, names{1, 2}, fx.Ask)
	require.Equal(t, names{1, 2}, fx.Send, "the voters may not know of the ballot")
	require.Equal(t, one.name, three.state.Promised.Peer)
}

func TestNobodyWaitsForTurnOfLegacyPeer(t *testing.T) {
	c, _, two, three := newTrio()
	c.deactivate()
	c.setRole(1, Legacy)
	three.prepare()
	two.hear(three)

	for range patienceTicks + 1 {
		two.tick()
	}
	require.Equal(t, two.name, two.state.Promised.Peer)
}

func TestLegacyPeerCountsOnlyBeforeFirstRoster(t *testing.T) {
	for _, test := range []struct {
		name          string
		active, down  bool
		role          Role
		formsMajority bool
	}{
		{name: "reclaiming disabled", role: Legacy, formsMajority: true},
		{name: "unreachable", role: Legacy, down: true},
		{name: "voter", role: Legacy, active: true},
		{name: "silent", role: Candidate},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newCluster(2)
			if !test.active {
				c.deactivate()
			}
			c.setRole(1, test.role)
			c.down[1] = test.down

			c.nodes[2].prepare()
			for i := 0; i < responseTicks && !test.active; i++ { // a tick would resign a legacy voter
				c.nodes[2].tick()
			}
			require.Equal(t, test.formsMajority, c.nodes[2].hasDecided())
		})
	}
}

// Only the peer without a vote may know of a range that the absent owner has given away.
func TestReclaimWaitsForPeersWithoutVote(t *testing.T) {
	c := newCluster(5)
	one := c.nodes[1]
	c.makeDue(5)
	c.setRole(4, Substitute)
	c.edit(func(s *State) { s.Voters = s.Voters[:3] })

	one.prepare()
	require.Empty(t, one.exchange(c.nodes[2], c.nodes[3]).Proposed)
	require.Equal(t, names{5}, one.exchange(c.nodes[4]).Proposed)
}

func TestNextProposerCompletesReclaim(t *testing.T) {
	c, one, two, _ := newTrio()
	c.makeDue(3)
	c.edit(func(s *State) { s.Voters = []Voter{{Peer: 1, Term: 1}, {Peer: 2, Term: 1}, {Peer: 9, Term: 1}} })
	one.inUse = true

	one.prepare()
	one.exchange(two)
	one.exchange(two)
	require.False(t, one.hasDecided(), "the ring of the value would take addresses that are in use")
	require.True(t, two.IsReclaiming(3))
	require.Equal(t, names{3}, two.Reclaiming(1))
	require.Empty(t, two.Reclaiming(2))

	two.prepare()
	two.exchange(one)
	fx := two.exchange(one)
	require.Equal(t, names{3}, fx.Reclaimed)
	require.Equal(t, one.name, fx.Heir)
	require.Len(t, two.applied, 1)
	require.Equal(t, names{1, 2}, two.applied[0].Ring.Owners())
}

// TestGenerationIsDecidedOnce lets all peers propose at random. Messages are lost, duplicated and
// reordered, and peers restart with the state that they have last announced.
func TestGenerationIsDecidedOnce(t *testing.T) {
	type message struct {
		from  peer.Name
		state *State
	}

	decisions := 0
	for seed := range uint64(40) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := newCluster(3)
		stored := map[peer.Name]*State{}
		var sent []message
		var decided Serial

		for range 300 {
			n := c.nodes[peer.Name(1+random.IntN(3))]
			if n.hasDecided() {
				continue
			}

			var fx Effects
			switch choice := random.IntN(40); {
			case choice == 0 && stored[n.name] != nil:
				n.Elector = Elector{state: *stored[n.name]}
				stored[n.name] = n.State()
			case choice == 1 || len(sent) == 0:
				fx = n.prepare()
			case choice < 12 && n.attempt != nil:
				fx = n.tick()
			default:
				m := sent[len(sent)-1-random.IntN(min(len(sent), 4))]
				fx = n.receive(m.from, m.state)
			}

			// The decision is not sent, so the other peers have to arrive at it by themselves.
			if n.hasDecided() {
				if decided != (Serial{}) {
					require.Equal(t, decided, n.Generation(), "seed %d", seed)
					decisions++
				}
				decided = n.Generation()
			} else if fx.Announce {
				stored[n.name] = n.State()
				sent = append(sent, message{n.name, n.State()})
			}
		}
	}
	require.Greater(t, decisions, 10, "too few runs have had a second decision to compare")
}
