package roster

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func TestGenerationExceedsPredecessorAndClock(t *testing.T) {
	c, one, _, _ := newTrio()
	require.Equal(t, Serial{uint64(c.now.Unix()), 1}, one.next().Generation)

	c.now = time.Unix(0, 0)
	require.Equal(t, Serial{2, 1}, one.next().Generation)
}

func TestTermLastsUntilResignation(t *testing.T) {
	_, one, _, _ := newTrio()
	one.Resign(3)

	next := one.next()
	require.Equal(t, []Voter{{1, 1, false}, {2, 1, false}, {3, next.Generation.Number, false}}, next.Voters)
}

func TestFirstRosterNeedsAllOwners(t *testing.T) {
	for role, active := range map[Role]bool{Legacy: false, Reclaiming: false, Unavailable: true, Candidate: true} {
		c, one, _, _ := newTrio()
		c.deactivate()
		c.setRole(3, role)
		require.Equal(t, active, len(one.next().Voters) > 0, "role %d", role)

		one.mayReclaim = false
		require.Empty(t, one.next().Voters, "the ring of the proposer is in doubt")
	}
}

func TestLegacyOwnerIsNeverListed(t *testing.T) {
	c := newCluster(4)
	c.setRole(4, Legacy)
	c.disconnect(4, delay)

	next := c.nodes[2].next()
	require.Equal(t, names{1, 2, 3}, next.Seated())
	require.Empty(t, next.Absent, "it would ignore that it is listed")
}

func TestOwnerIsListedAsAbsent(t *testing.T) {
	c, one, _, _ := newTrio()
	c.disconnect(3, 0)
	require.NotNil(t, one.next().absence(3), "a voter is listed as it loses its vote")

	c.edit(func(s *State) { s.Voters = s.Voters[:2] })
	require.Empty(t, one.next().Absent, "another owner has time to restart")

	c.disconnect(3, delay)
	require.Equal(t, settle, one.next().absence(3).Age, "it may have renewed its lease via other peers")
	require.Empty(t, one.next().Reclaimed, "it must be listed first")
	require.True(t, one.state.differs(one.next()))

	c.list(3, delay)
	c.down[3] = false
	require.Empty(t, one.next().Absent, "it has returned")
	require.Empty(t, one.next().Reclaimed)
}

func TestWhatPreventsReclaim(t *testing.T) {
	for name, prevent := range map[string]func(*cluster, *node){
		"nothing": nil,
		"too young": func(_ *cluster, n *node) {
			n.state.Absent[0].Age = delay - time.Second
		},
		"longer delay of another peer": func(_ *cluster, n *node) {
			n.liveness.LearnDelays(n.name, 4, map[peer.Name]time.Duration{4: 2 * delay})
		},
		"peer without reclaims": func(_ *cluster, n *node) {
			n.liveness.LearnDelays(n.name, 3, nil)
		},
		"proposer in doubt": func(_ *cluster, n *node) {
			n.mayReclaim = false
		},
		"recent message": func(c *cluster, n *node) {
			n.liveness.MarkSeen(4)
			c.disconnect(4, settle-step)
		},
		"recent reclaim": func(_ *cluster, n *node) {
			later := n.State()
			later.Generation.Number++
			later.Reclaimed = names{9}
			n.receive(1, later)
		},
		"last lap": func(c *cluster, _ *node) {
			c.ring.Tokens[3].Version = math.MaxUint32
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(4)
			c.makeDue(4)
			two := c.nodes[2]
			if prevent == nil {
				require.Equal(t, names{4}, two.next().Reclaimed)
				return
			}

			prevent(c, two)
			require.Empty(t, two.next().Reclaimed)
			require.NotNil(t, two.next().absence(4))
		})
	}
}

func TestVotersAreOrderedBySeniority(t *testing.T) {
	c := newCluster(4)
	one := c.nodes[1]
	c.ring.Seeds = names{3}
	one.state.Members[1] = Member{Role: Candidate}
	one.state.Members[2] = Member{Role: Candidate, Since: 5}
	one.state.Members[3] = Member{Role: Candidate}

	require.Equal(t, names{4, 2, 3, 1}, one.next().Seated())
}

func TestSubstituteOnlyFillsVacancy(t *testing.T) {
	c := newCluster(4)
	c.setRole(1, Substitute)
	require.Equal(t, names{2, 3, 4}, c.nodes[2].next().Seated())

	c.setRole(4, Unavailable)
	require.Equal(t, names{2, 3, 1}, c.nodes[2].next().Seated())
}

func TestLargeRosterShrinksToCouncil(t *testing.T) {
	c := newCluster(MaxVoters)
	require.Equal(t, names{1, 2, 3, 4, 5}, c.nodes[1].next().Seated())
}
