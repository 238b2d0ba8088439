package ipam_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// A shop is a cluster with a network of 256 addresses, which lies in the range of host 1 at first.
type shop struct {
	*world
	subnet   netip.Prefix
	stopping sync.Map // the peers that have announced their stop
}

// restartBus announces stops as a mesh.Router does.
type restartBus struct {
	gossip.Bus
	stopping *sync.Map
}

func (b restartBus) Restarting(p peer.Name) bool {
	_, found := b.stopping.Load(p)
	return found
}

func inShop(t *testing.T, f func(*testing.T, *shop)) {
	t.Helper()
	inWorld(t, "10.32.0.0/12", gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
		f(t, &shop{world: w, subnet: netip.MustParsePrefix("10.32.7.0/24")})
	})
}

// boot starts or restarts a host.
func (s *shop) boot(i int, tweaks ...func(*ipam.Config)) *node {
	s.stopping.Delete(name(i))
	n := s.start(i, func(c *ipam.Config) {
		c.Bus = restartBus{c.Bus, &s.stopping}
		c.Bootstrap = ipam.Seed(name(1))
		c.Rand = rand.New(rand.NewPCG(1, uint64(i)))
		for _, tweak := range tweaks {
			tweak(c)
		}
	})
	n.Exclude([]netip.Prefix{s.subnet})
	n.Spread([]netip.Prefix{s.subnet})
	return n
}

// open starts the hosts 1 to count, each with an address in the default subnet and another in the network.
func (s *shop) open(count int, tweaks ...func(*ipam.Config)) []*node {
	for i := 1; i <= count; i++ {
		s.enter(i, tweaks...)
	}
	s.pass(time.Minute)
	return s.sorted()
}

func (s *shop) enter(i int, tweaks ...func(*ipam.Config)) *node {
	n := s.boot(i, tweaks...)
	s.pass(time.Second)
	s.allocate(n, "host")
	s.run(n, "gateway", 1)
	return n
}

// run allocates addresses in the network for numbered workloads.
func (s *shop) run(n *node, kind string, count int) (addrs []netip.Addr) {
	s.t.Helper()
	for i := range count {
		p, err := n.Allocate(s.within(15*time.Second), fmt.Sprint(kind, i), s.subnet)
		require.NoError(s.t, err, "%s %d on %v", kind, i, n.name)
		addrs = append(addrs, p.Addr())
	}
	return addrs
}

// drain undoes run.
func (s *shop) drain(n *node, kind string, count int) {
	for i := range count {
		require.NoError(s.t, n.FreeAll(s.within(time.Second), fmt.Sprint(kind, i)))
	}
}

func (s *shop) prepareStop(n *node, running ...netip.Addr) error {
	s.stopping.Store(n.name, true)
	return n.PrepareStop(s.t.Context(), running)
}

func (s *shop) shutDown(n *node) {
	s.t.Helper()
	require.NoError(s.t, s.prepareStop(n))
	s.stop(n.name)
}

// shares returns how many addresses of the network each peer owns, according to n.
func (s *shop) shares(n *node) map[peer.Name]int {
	owned := make(map[peer.Name]int)
	for _, e := range s.tokens(n) {
		owned[e.Peer] += int(e.Size)
	}
	return owned
}

func (s *shop) tokens(n *node) (list []ipam.Entry) {
	for _, e := range n.Status().Entries {
		if s.subnet.Contains(netip.MustParseAddr(e.Token)) {
			list = append(list, e)
		}
	}
	return list
}

// The oldest of three hosts is replaced again and again.
func TestStoppedHostsLeaveAddressesToTheirSuccessors(t *testing.T) {
	for what, c := range map[string]struct {
		pause        time.Duration
		replacements int
	}{
		"too quickly to keep a majority": {15 * time.Second, labtest.Size(t, 25, 40)},
		"for many reclaim delays":        {3 * time.Minute, labtest.Size(t, 6, 60)},
	} {
		t.Run(what, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				reclaimSoon := func(c *ipam.Config) { c.ReclaimAfter = 10 * time.Minute }
				for _, n := range s.open(3, reclaimSoon) {
					s.run(n, "job", 3)
				}

				noSeeds := func(c *ipam.Config) { c.Bootstrap = ipam.Bootstrap{} }
				for i := range c.replacements {
					s.run(s.enter(4+i, reclaimSoon, noSeeds, joining), "job", 3)
					s.pass(c.pause)

					oldest := s.sorted()[0]
					s.drain(oldest, "job", 3)
					s.shutDown(oldest)
					s.requireNoDouble()
				}

				require.LessOrEqual(t, len(s.tokens(s.sorted()[0])), 256/4)
			})
		})
	}
}

func TestStoppedHostCanStartItsWorkloadsOffline(t *testing.T) {
	for what, before := range map[string]func(*shop, *node) *node{
		"at once": func(_ *shop, n *node) *node { return n },
		"after a restart": func(s *shop, n *node) *node {
			s.shutDown(n)
			s.pass(time.Hour)
			return s.boot(2)
		},
		"after a crash": func(s *shop, n *node) *node {
			s.pass(10 * time.Second)
			s.kill(n.name)
			return s.boot(2)
		},
		"after a short job": func(s *shop, n *node) *node {
			s.run(n, "backup", 1)
			s.drain(n, "backup", 1)
			return n
		},
	} {
		t.Run(what, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				n := s.open(3)[1]
				s.run(n, "parked", 2)
				addrs := s.run(n, "job", 20)
				s.drain(n, "job", 20)

				n = before(s, n)
				s.pass(time.Minute)
				s.shutDown(n)
				require.Equal(t, 24, s.shares(s.nodes[name(1)])[n.name], "23 addresses, in blocks of four")

				s.bus.Partition([]peer.Name{name(2)}, []peer.Name{name(1), name(3)})
				n = s.boot(2)
				require.Len(t, n.Lookup("parked1", s.subnet), 1)
				for i, ip := range addrs {
					p, err := n.AllocatePreferred(s.within(15*time.Second), fmt.Sprint("job", i), s.subnet, ipam.Preference{Want: ip})
					require.NoError(t, err)
					require.Equal(t, ip, p.Addr())
				}
			})
		})
	}
}

// Workloads that ran one after another need no more than one address.
func TestReserveFollowsThePeak(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		n := s.open(2)[1]
		var used []netip.Addr
		for range 30 {
			p, err := n.AllocatePreferred(s.within(time.Second), "job", s.subnet, ipam.Preference{Avoid: used})
			require.NoError(t, err)
			require.NoError(t, n.FreeAll(s.within(time.Second), "job"))
			used = append(used, p.Addr())
		}

		s.shutDown(n)
		require.Equal(t, 8, s.shares(s.nodes[name(1)])[n.name], "the blocks of the gateway and of the last job")
	})
}

func TestReserveExpires(t *testing.T) {
	labtest.Heavy(t)
	inShop(t, func(t *testing.T, s *shop) {
		n := s.open(2)[1]
		s.run(n, "job", 40)
		s.drain(n, "job", 40)
		s.pass(23 * time.Hour)
		s.shutDown(n)
		require.Equal(t, 44, s.shares(s.nodes[name(1)])[n.name])

		n = s.boot(2)
		s.pass(2 * time.Hour)
		s.shutDown(n)
		require.Equal(t, 4, s.shares(s.nodes[name(1)])[n.name])
	})
}

func TestRestartLeavesSubnetsOfRunningWorkloadsUnchanged(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		n := s.open(3)[1]
		running := s.run(n, "job", 1)
		before, began := n.GossipedRing(), time.Now()

		require.NoError(t, s.prepareStop(n, running...))
		require.Zero(t, time.Since(began))
		s.pass(time.Second)
		require.Equal(t, before.Owned(n.name), n.GossipedRing().Owned(n.name))
	})
}

func TestStopWithoutARecipient(t *testing.T) {
	for what, c := range map[string]struct {
		other func(*shop)
		takes time.Duration
	}{
		"leaf": {other: func(s *shop) {
			s.leaves[2] = true
			s.enter(2)
		}},
		"observer": {other: func(s *shop) { s.enter(2, observer) }},
		"early release": {other: func(s *shop) {
			s.made = (*ipam.Allocator).OmitRoster
			s.enter(2, func(c *ipam.Config) { c.Bus = anonymousBus{c.Bus} })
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

				err := s.prepareStop(n)
				require.Equal(t, c.takes > 0, err != nil, "%v", err)
				require.Equal(t, c.takes, time.Since(began))
				require.Equal(t, before, s.shares(n))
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

func TestStopSkipsASilentHost(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		hosts := s.open(3)
		before := s.shares(hosts[0])
		s.kill(name(2))

		began := time.Now()
		s.shutDown(hosts[0])
		require.Less(t, time.Since(began), 200*time.Millisecond)
		require.Equal(t, before[name(1)]+before[name(3)]-4, s.shares(hosts[2])[name(3)])
	})
}

func TestStopWithoutReclaiming(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		hosts := s.open(2, func(c *ipam.Config) { c.ReclaimAfter = -1 })
		s.shutDown(hosts[0])
		require.Equal(t, 4, s.shares(hosts[1])[name(1)])
	})
}

// Between PrepareStop and the end of Run, a host neither gives its reserve away nor asks for spare addresses.
func TestStoppingHostKeepsOnlyItsReserve(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		hosts := s.open(2)
		require.NoError(t, s.prepareStop(hosts[1]))
		s.pass(time.Minute)
		require.Equal(t, 4, s.shares(hosts[0])[name(2)])

		s.run(hosts[0], "job", 254-4-1)
		_, err := hosts[0].Allocate(s.within(10*time.Second), "too many", s.subnet)
		require.ErrorIs(t, err, ipam.ErrExhausted)
	})
}

// All hosts stop at nearly the same time, without announcing it, and the power fails in the middle of that.
func TestPowerFailsWhileAllHostsStop(t *testing.T) {
	for run := range labtest.Size(t, 4, 40) {
		inShop(t, func(t *testing.T, s *shop) {
			r := rand.New(rand.NewPCG(3, uint64(run)))
			var stopping sync.WaitGroup
			for _, n := range s.open(3) {
				delay := time.Duration(r.IntN(30)) * time.Millisecond
				stopping.Go(func() {
					time.Sleep(delay)
					_ = n.PrepareStop(t.Context(), nil) // it may be cut short
				})
			}

			for _, i := range r.Perm(3) {
				s.pass(time.Duration(r.IntN(40)) * time.Millisecond)
				s.kill(name(i + 1))
			}
			stopping.Wait()

			for i := 1; i <= 3; i++ {
				s.boot(i)
			}
			s.pass(time.Minute)
			s.requireOneRing()

			// Every address can still be allocated, and only once.
			s.run(s.nodes[name(1)], "job", 254-3)
			s.requireNoDouble()
		})
	}
}

// A peer without ranges would count as removed.
func TestStopInASmallUniverse(t *testing.T) {
	for _, universe := range []string{"10.32.0.0/24", "fd00::/120"} {
		inWorld(t, universe, gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
			a, b := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
			w.pass(time.Minute)

			require.NoError(t, b.PrepareStop(t.Context(), nil))
			w.stop(b.name)
			require.EqualValues(t, 256-4, a.Status().FreeIPs)
		})
	}
}
