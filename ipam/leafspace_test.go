package ipam_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// leafBlindBus hides which peers are leaves. A donor then behaves like Weave Net.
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
		"at once":                  {donor: func(*ipam.Config) {}, jobs: 220},
		"with Weave Net as donors": {donor: func(c *ipam.Config) { c.Bus = leafBlindBus{c.Bus} }, awake: 6 * time.Second, jobs: 160},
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

func TestLeafCanReplaceItsWorkloadsOffline(t *testing.T) {
	gatewayIsReplaceable := func(c *ipam.Config) {
		c.Replaceable = func(owner string) bool { return owner == "gateway0" }
	}

	for _, workloads := range []int{1, 2, 3, 4, 7, 8, 14, 30} {
		t.Run(fmt.Sprint(workloads), func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.open(2)
				s.leaves[3] = true
				leaf := s.enter(3, gatewayIsReplaceable)
				s.run(leaf, "old", workloads)
				s.pass(time.Minute)

				settled := s.tokens(leaf)
				s.pass(5 * time.Minute)
				require.Equal(t, settled, s.tokens(leaf))
				require.LessOrEqual(t, s.shares(leaf)[leaf.name], 4*workloads)

				s.bus.Partition([]peer.Name{leaf.name}, []peer.Name{name(1), name(2)})
				s.run(leaf, "new", min(workloads, 8))
			})
		})
	}
}

func TestLeafLeavesTheLastAddressesToTheServers(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.run(s.open(2)[0], "job", 254-2-10)
		s.leaves[3] = true
		leaf := s.enter(3)
		s.run(leaf, "job", 3)
		owned := s.shares(leaf)[leaf.name]
		require.Less(t, owned, 8, "it has fewer free addresses than workloads")

		s.pass(time.Minute)
		require.Equal(t, owned, s.shares(leaf)[leaf.name])
	})
}

// The workloads of a leaf have stopped, so it seems to have a surplus.
func TestLeafCanRestartItsWorkloadsOffline(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.open(2)
		s.leaves[3] = true
		leaf := s.enter(3)
		addrs := s.run(leaf, "job", 30)
		s.drain(leaf, "job", 30)
		s.pass(time.Hour)
		s.stop(leaf.name)

		leaf = s.boot(3)
		s.pass(time.Minute)
		s.bus.Partition([]peer.Name{leaf.name}, []peer.Name{name(1), name(2)})
		for i, ip := range addrs {
			p, err := leaf.AllocatePreferred(s.within(15*time.Second), fmt.Sprint("job", i), s.subnet, ipam.Preference{Want: ip})
			require.NoError(t, err)
			require.Equal(t, ip, p.Addr())
		}
	})
}

func TestReserveOfALeafExpires(t *testing.T) {
	labtest.Heavy(t)
	inShop(t, func(t *testing.T, s *shop) {
		s.open(2)
		s.leaves[3] = true
		leaf := s.enter(3)
		s.run(leaf, "job", 40)
		s.drain(leaf, "job", 40)

		s.pass(23 * time.Hour)
		require.Greater(t, s.shares(leaf)[leaf.name], 40)
		s.pass(2 * time.Hour)
		require.LessOrEqual(t, s.shares(leaf)[leaf.name], 4+256/16)
	})
}
