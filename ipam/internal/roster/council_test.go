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

	one := c.nodes[1]
	one.watchProbations(new(one.input()))
	return c
}

func TestProbation(t *testing.T) {
	for what, test := range map[string]struct{ earlier, probation time.Duration }{
		"new cluster":   {0, minProbation},
		"young cluster": {100 * time.Second, 100 * time.Second},
		"old cluster":   {time.Hour, delay},
	} {
		c := newCouncil(test.earlier, 0, 0)

		c.now = c.now.Add(test.probation - time.Second)
		require.Equal(t, names{1, 2}, c.nodes[1].next().seated(), what)

		c.now = c.now.Add(time.Second)
		require.Equal(t, names{1, 2, 3}, c.nodes[1].next().seated(), what)
	}
}

func TestSlowClockEndsNoProbation(t *testing.T) {
	c := newCouncil(time.Hour, 0, 0)
	c.now = time.Unix(0, 0)
	require.Equal(t, names{1, 2}, c.nodes[1].next().seated())
}

func TestOverriddenSeatsAreNotRefilled(t *testing.T) {
	c := newCouncil(time.Hour, 0, 0, 0, 0)
	one := c.nodes[1]
	one.state.Voters = []Voter{{Peer: 1}, {Peer: 2}, {Peer: 3}}

	c.down[3] = true
	one.Resign(3)
	require.Equal(t, names{1, 2, 4}, one.next().seated(), "one voter has left")

	c.down[2] = true
	one.Resign(2)
	require.Equal(t, names{1, 4}, one.next().seated())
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
	require.Equal(t, names{1, 2}, one.next().seated())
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
	require.Equal(t, withheld, two.State().Generation)
	require.Equal(t, Unavailable, two.Role(2))

	two.hear(one)
	require.NotNil(t, two.State().Value)
	require.Equal(t, Candidate, two.Role(2))
}
