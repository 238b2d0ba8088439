package ipam_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
)

// tryRelease announces the stop of a host, and lets it release its ranges.
func (s *shop) tryRelease(n *node) bool {
	s.stopping.Store(n.name, true)
	released, err := n.TryRelease(s.t.Context())
	require.NoError(s.t, err)
	return released
}

// The oldest of three hosts is replaced again and again.
func TestReleasedHostsLeaveAddressesToTheirSuccessors(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		for _, n := range s.open(3) {
			s.run(n, "job", 3)
		}

		noSeeds := func(c *ipam.Config) { c.Bootstrap = ipam.Bootstrap{} }
		for i := range labtest.Size(t, 25, 100) {
			s.run(s.enter(4+i, noSeeds, joining), "job", 3)
			s.pass(15 * time.Second)

			oldest := s.sorted()[0]
			require.True(t, s.tryRelease(oldest))
			s.pass(time.Second)
			s.stop(oldest.name)
			s.requireNoDouble()
		}

		require.Len(t, s.shares(s.sorted()[0]), 3, "only the running hosts own addresses")
		require.LessOrEqual(t, len(s.tokens(s.sorted()[0])), 256/4)
	})
}

func TestTryReleaseWithoutASuccessor(t *testing.T) {
	for what, c := range map[string]struct {
		other func(*shop)
		takes time.Duration
	}{
		"alone": {other: func(*shop) {}},
		"leaf": {other: func(s *shop) {
			s.leaves[2] = true
			s.enter(2)
		}},
		"observer": {other: func(s *shop) { s.enter(2, observer) }},
		"Weave Net": {other: func(s *shop) {
			s.enter(2, withoutReclaim, func(c *ipam.Config) { c.Bus = anonymousBus{c.Bus} })
		}},
		"stopping": {other: func(s *shop) { s.stopping.Store(s.enter(2).name, true) }},
		"gone": {other: func(s *shop) {
			s.kill(s.enter(2).name)
			s.pass(time.Minute)
		}},
		"silent":    {other: func(s *shop) { s.kill(s.enter(2).name) }, takes: time.Second},
		"disk full": {other: func(s *shop) { s.failStore(s.enter(2)) }, takes: time.Second},
	} {
		t.Run(what, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				n := s.open(1)[0]
				c.other(s)
				s.pass(time.Second)
				before, began := s.shares(n), time.Now()

				require.False(t, s.tryRelease(n))
				require.Equal(t, c.takes, time.Since(began))
				require.Equal(t, before, s.shares(n))
				s.run(n, "job", 1)
			})
		})
	}
}

// anonymousBus hides the UID of the local peer, which therefore announces no support for patches.
type anonymousBus struct{ gossip.Bus }

func (b anonymousBus) Self() gossip.Member {
	self := b.Bus.Self()
	self.UID = 0
	return self
}

// failStore makes a host's commits fail, and gives it something to commit.
func (s *shop) failStore(n *node) {
	s.stores[n.name].Fail(errors.New("disk full"))
	require.Error(s.t, n.FreeAll(s.within(time.Second), "host"))
}

func TestTryReleaseSkipsASilentHost(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		hosts := s.open(3)
		before := s.shares(hosts[0])
		s.kill(name(2))

		began := time.Now()
		require.True(t, s.tryRelease(hosts[0]))
		require.Less(t, time.Since(began), 200*time.Millisecond)

		s.pass(time.Second)
		require.Equal(t, before[name(1)]+before[name(3)], s.shares(hosts[2])[name(3)])
	})
}

func TestTryReleaseWithoutReclaiming(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		hosts := s.open(2, func(c *ipam.Config) { c.ReclaimAfter = -1 })
		require.True(t, s.tryRelease(hosts[0]))

		s.pass(time.Second)
		require.Equal(t, 256, s.shares(hosts[1])[name(2)])
	})
}

func TestHostsThatStopTogetherKeepTheirRanges(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		hosts := s.open(3)
		before := s.shares(hosts[0])

		var stopping sync.WaitGroup
		for _, n := range hosts {
			stopping.Go(func() { s.tryRelease(n) })
		}
		stopping.Wait()

		s.pass(time.Second)
		require.Equal(t, before, s.shares(hosts[0]))
	})
}
