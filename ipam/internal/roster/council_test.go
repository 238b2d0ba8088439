package roster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// newCouncil returns a cluster in which only peer 1 is a seed and a voter. Each peer has joined the given time ago.
func newCouncil(ages ...time.Duration) *cluster {
	c := newCluster(len(ages))
	c.ring.Seeds = names{1}

	c.edit(func(s *State) {
		s.Voters = s.Voters[:1]
		for i, age := range ages {
			p := peer.Name(i + 1)
			m := s.Members[p]
			m.Since = unixTime(c.now.Add(-age))
			s.Members[p] = m
		}
	})

	c.watch(0)
	return c
}

// watch lets some time pass in which peer 1 times the probations, but begins no ballot.
func (c *cluster) watch(d time.Duration) {
	one := c.nodes[1]
	for end := c.now.Add(d); ; c.now = c.now.Add(time.Second) {
		in := one.input()
		one.watchMembers(&in)
		one.judgeProbations(&in, new(Effects))

		if !c.now.Before(end) {
			return
		}
	}
}

func TestProbation(t *testing.T) {
	for what, test := range map[string]struct{ earlier, probation time.Duration }{
		"new cluster":   {0, minProbation},
		"young cluster": {100 * time.Second, 100 * time.Second},
		"old cluster":   {time.Hour, delay},
	} {
		c := newCouncil(test.earlier, 0, 0)

		c.watch(test.probation - time.Second)
		require.Equal(t, names{1, 2}, c.nodes[1].next().Seated(), what)

		c.watch(time.Second)
		require.Equal(t, names{1, 2, 3}, c.nodes[1].next().Seated(), what)
	}
}

func TestSlowClockEndsNoProbation(t *testing.T) {
	c := newCouncil(time.Hour, 0, 0)
	c.now = time.Unix(0, 0)
	c.watch(0)
	require.Equal(t, names{1, 2}, c.nodes[1].next().Seated())
}

func TestLongAbsenceBeginsNewProbation(t *testing.T) {
	c := newCouncil(0, 0, 0)
	one := c.nodes[1]
	c.watch(minProbation)
	require.True(t, one.state.Members[3].Proven)

	c.down[3] = true
	c.list(3, delay/4-time.Second)
	c.watch(2 * settle)
	require.True(t, one.state.Members[3].Proven, "during a repair")

	one.state.Absent[0].Age = delay / 4
	c.watch(0)

	c.down[3] = false
	c.watch(minProbation - time.Second)
	require.False(t, one.state.Members[3].Proven)
}

func TestRestartedVoterPlansTheSameCouncil(t *testing.T) {
	c := newCouncil(0, 0, 0)
	c.watch(minProbation)

	two := c.nodes[2]
	two.hear(c.nodes[1])
	require.Equal(t, names{1, 2, 3}, two.next().Seated())
}

func TestOverriddenSeatsAreNotRefilled(t *testing.T) {
	c := newCouncil(time.Hour, 0, 0, 0, 0)
	one := c.nodes[1]
	one.state.Voters = []Voter{{Peer: 1}, {Peer: 2}, {Peer: 3}}

	c.down[3] = true
	one.Resign(3)
	require.Equal(t, names{1, 2, 4}, one.next().Seated(), "one voter has left")

	c.down[2] = true
	one.Resign(2)
	require.Equal(t, names{1, 4}, one.next().Seated())
}

func TestSeatIsHeldForSettleTime(t *testing.T) {
	c, one, _, _ := newTrio()
	c.ring, _ = c.ring.Transfer(3, 1)
	c.disconnect(3, 0)

	one.state.Roster = *one.next()
	require.Equal(t, names{1, 2, 3}, one.Voters())
	require.Equal(t, names{3}, one.Absent(), "although it owns no range")
	require.False(t, one.state.differs(one.next()))

	one.state.Absent[0].Age = settle
	require.Equal(t, names{1, 2}, one.next().Seated())
	require.Empty(t, one.next().Absent)
}

// A value that a voter has accepted before it lost its store must not be replaced by another value.
func TestAbstentionRecoversAcceptedValue(t *testing.T) {
	_, one, two, three := newTrio()
	outdated := three.State()
	one.prepare()
	one.exchange(two, three)
	two.hear(one)

	two.Elector = Elector{}
	require.Contains(t, two.receive(3, outdated).Ask, peer.Name(1))
	require.Equal(t, abstention, two.State().Generation)
	require.Equal(t, Unavailable, two.Role(2))

	two.hear(one)
	require.NotNil(t, two.State().Value)
	require.Equal(t, Candidate, two.Role(2))
}
