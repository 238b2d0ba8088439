package roster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/mesh/peer"
)

func TestUnsettled(t *testing.T) {
	c, one, _, _ := newTrio()
	c.list(3, 0)
	require.False(t, one.Unsettled(2))
	require.True(t, one.Unsettled(3), "it is listed as absent")

	one.Resign(1)
	one.Resign(2)
	require.False(t, one.Active())
	require.False(t, one.Unsettled(3), "no voter is left who could ever clear the entry")
	require.Empty(t, one.Absent())

	_, one, _, _ = newTrio()
	one.prepare()
	require.True(t, one.Unsettled(2), "the next roster may have been decided")
}

func TestResetKeepsOnlyRoles(t *testing.T) {
	c, one, two, _ := newTrio()
	one.prepare()

	one.Reset()
	require.Zero(t, one.Generation())
	require.False(t, one.Busy())
	require.Equal(t, Member{Role: Candidate}, one.State().Members[2])

	c.down[3] = true
	two.Reset()
	one.hear(two)
	require.Zero(t, one.Generation(), "the ballot was about another ring")
}

func TestStatesShareNoMemory(t *testing.T) {
	_, one, two, _ := newTrio()
	sent := one.State()
	sent.Generation.Number++
	two.receive(1, sent)

	for _, n := range []*node{one, two} {
		n.Resign(3)
		n.Declare(3, Unavailable)
	}
	require.Equal(t, names{1, 2, 3}, sent.Seated())
	require.Equal(t, Candidate, sent.Members[3].Role)
}

func TestAgeCountsOnlyRunningTime(t *testing.T) {
	c, one, _, _ := newTrio()
	c.disconnect(3, 0)
	c.list(3, 0)
	tickAfter := func(d time.Duration) Effects {
		c.now = c.now.Add(d)
		return one.tick()
	}

	require.False(t, tickAfter(settle/4).Announce)
	require.True(t, tickAfter(settle/4).Announce, "the age is stored from time to time")

	tickAfter(liveness.MaxPause + time.Second)
	tickAfter(-time.Second)
	require.Equal(t, settle/2, one.State().Absent[0].Age)
}

func TestMergedAgeCountsIntervalOnce(t *testing.T) {
	c, one, two, _ := newTrio()
	c.disconnect(3, 0)
	c.list(3, 0)
	outdated := two.State()

	c.now = c.now.Add(step)
	two.tick()
	one.hear(two)
	one.tick()
	require.Equal(t, step, one.State().Absent[0].Age)

	one.receive(2, outdated)
	require.Equal(t, step, one.State().Absent[0].Age)
}

// A peer that has returned in between begins a new term, to which the old facts do not apply.
func TestFactsApplyToOneTerm(t *testing.T) {
	ours := Roster{Voters: []Voter{{Peer: 1, Term: 2}}, Absent: []Absence{{Peer: 2, Term: 2}}}
	theirs := func(term uint64) *Roster {
		return &Roster{Voters: []Voter{{1, term, true}}, Absent: []Absence{{2, term, delay}}}
	}

	require.False(t, ours.absorb(theirs(1)))
	require.Equal(t, names{1}, ours.Seated())
	require.Zero(t, ours.Absent[0].Age)

	require.True(t, ours.absorb(theirs(2)))
	require.Equal(t, *theirs(2), ours)
}

func TestResignationSpreads(t *testing.T) {
	_, one, two, three := newTrio()
	require.True(t, three.Resign(3))
	require.False(t, three.Resign(3))

	require.True(t, one.hear(three).Announce)
	require.Equal(t, names{1, 2}, one.Voters())

	later := two.State()
	later.Generation.Number++
	one.receive(2, later)
	require.Equal(t, names{1, 2}, one.Voters(), "a roster that was planned earlier does not undo it")
}

// Once a voter has resigned, its promise must not count towards the majority of the remaining voters.
func TestResignedVoterIsNotCounted(t *testing.T) {
	c, _, two, three := newTrio()
	c.down[1] = true
	two.prepare()
	three.hear(two)
	three.Resign(3)

	two.hear(three)
	require.Nil(t, two.State().Value)
}

func TestMergeMember(t *testing.T) {
	for _, test := range []struct {
		name       string
		a, b, want Member
	}{
		{"later role", Member{Role: Unavailable, Version: 1}, Member{Role: Candidate, Version: 2}, Member{Role: Candidate, Version: 2}},
		{"lower role in a tie", Member{Role: Unavailable, Version: 2}, Member{Role: Candidate, Version: 2}, Member{Role: Unavailable, Version: 2}},
		{"flags in a tie", Member{Proven: true}, Member{Leaf: true}, Member{Proven: true, Leaf: true}},
		{"new probation", Member{Proven: true}, Member{Version: 1}, Member{Version: 1}},
		{"earlier first vote", Member{Since: 5}, Member{Since: 7}, Member{Since: 5}},
		{"only first vote", Member{Since: 5}, Member{}, Member{Since: 5}},
	} {
		require.Equal(t, test.want, test.a.merge(test.b), test.name)
		require.Equal(t, test.want, test.b.merge(test.a), test.name)
	}
}

func TestPeerCorrectsItsRole(t *testing.T) {
	_, one, two, _ := newTrio()
	one.setRole(2, Unavailable)

	require.Equal(t, names{1}, two.hear(one).Send)
	one.hear(two)
	require.Equal(t, Candidate, one.Role(2))
}

func TestMembersLastAsLongAsTheirDelay(t *testing.T) {
	c, one, two, _ := newTrio()
	two.setRole(9, Candidate)
	one.hear(two)
	require.NotContains(t, one.State().Members, peer.Name(9))

	c.down[2] = true
	c.down[3] = true
	one.liveness.LearnDelays(1, 3, nil)
	one.tick()
	require.Equal(t, Candidate, one.Role(3), "a voter is never forgotten")
}

func TestOtherClusterChangesNoRoles(t *testing.T) {
	_, one, _, _ := newTrio()
	delete(one.state.Members, 3)
	one.state.Members[2] = Member{Role: Candidate}

	one.Introduce(one.input(), &State{Members: map[peer.Name]Member{2: {Role: Unavailable, Version: 9, Since: 9}, 3: {Role: Substitute, Version: 9, Since: 9}}})
	require.Equal(t, Candidate, one.Role(2))
	require.Equal(t, Member{Role: Substitute}, one.State().Members[3])
}

func TestOnlyVoterThatIsKnownToBeLegacyResigns(t *testing.T) {
	c := newCluster(4)
	two := c.nodes[2] // it is not yet its turn to begin a ballot
	c.setRole(3, Legacy)
	delete(two.state.Members, 4)

	require.True(t, two.tick().Announce)
	require.Equal(t, names{1, 2, 4}, two.Voters())
}

func TestLegacyVoterIsNotCounted(t *testing.T) {
	c, one, _, _ := newTrio()
	c.setRole(2, Legacy)
	c.down[3] = true
	one.prepare()

	one.tick()
	require.True(t, one.hasDecided(), "of the two remaining voters, only peer 1 is counted")
}
