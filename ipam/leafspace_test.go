package ipam_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// leafBlindBus hides which peers are leaves. A donor then behaves like release 0.8.
type leafBlindBus struct{ gossip.Bus }

func (b leafBlindBus) Member(p peer.Name) (gossip.Member, bool) {
	m, found := b.Bus.Member(p)
	m.Leaf = false
	return m, found
}

func TestSleepingLeavesHoldFewAddresses(t *testing.T) {
	for what, c := range map[string]struct {
		donor func(*ipam.Config)
		awake time.Duration
		jobs  int
	}{
		"at once":                    {donor: func(*ipam.Config) {}, jobs: 220},
		"with donors on release 0.8": {donor: func(c *ipam.Config) { c.Bus = leafBlindBus{c.Bus} }, awake: 6 * time.Second, jobs: 160},
	} {
		t.Run(what, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				server := s.open(2, c.donor)[0]
				for i := 10; i < 18; i++ {
					s.leaves[i] = true
					s.run(s.enter(i), "job", 1)
					s.pass(c.awake)
					s.kill(name(i))
				}

				s.pass(time.Minute)
				s.run(server, "job", c.jobs)
			})
		})
	}
}

func TestLeafGetsMoreAsItUsesThem(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.open(2)
		tokens := len(s.tokens(s.nodes[name(1)]))
		s.leaves[3] = true
		leaf := s.enter(3)
		require.Equal(t, 4, s.shares(leaf)[leaf.name])
		require.Len(t, s.tokens(leaf), tokens+1)

		began := time.Now()
		s.run(leaf, "job", 50)
		require.Less(t, time.Since(began), 200*time.Millisecond, "each round trip doubles its share")

		owned := s.shares(leaf)[leaf.name]
		require.Less(t, owned, 100)
		s.pass(time.Minute)
		require.Equal(t, owned, s.shares(leaf)[leaf.name])
	})
}

// The network lies in the range of a leaf. With one server, the leaf must keep the spare addresses.
func TestLeafGivesUpItsOwnNetwork(t *testing.T) {
	for servers, most := range map[int]int{1: 40, 2: 16} {
		inShop(t, func(t *testing.T, s *shop) {
			s.leaves[1] = true
			leaf := s.open(1 + servers)[0]
			require.LessOrEqual(t, s.shares(leaf)[leaf.name], most)

			settled := s.tokens(leaf)
			s.pass(5 * time.Minute)
			require.Equal(t, settled, s.tokens(leaf))
		})
	}
}

func TestLeavesGiveEachOtherUsualGrants(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.leaves[1] = true
		s.leaves[2] = true
		leaf := s.open(2)[1]
		require.GreaterOrEqual(t, s.shares(leaf)[leaf.name], 64)
	})
}
