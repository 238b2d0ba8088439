package ipam_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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

var _ gossip.RestartBus = restartBus{}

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
