package ipam_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// changeSim changes the range of a cluster in random steps. The workloads of a stopped peer keep running.
//
// It stays within the limits in docs/design/ipam.md. A new peer meets an owner of the former ring before it
// starts a workload or meets another new peer, and nothing fails during the hold-down of the new ring.
type changeSim struct {
	*world
	rand      *rand.Rand
	bootstrap func(*ipam.Config)
	peers     int                   // peers 1 to simFounders own the former ring, and the other peers are new
	moved     map[int]bool          // the peer has last been started with the larger range
	side      map[int]int           // of the partition
	inUse     map[netip.Addr]string // by any workload
}

const simFounders = 3

func TestRandomRangeChange(t *testing.T) {
	for seed := range uint64(16) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, smallRange, gossiptest.Config{Seed: seed, Delay: 20 * time.Millisecond}, func(t *testing.T, w *world) {
				s := &changeSim{
					world: w, rand: rand.New(rand.NewPCG(seed, 0)), bootstrap: consensus(int(seed%2) * simFounders), peers: simFounders,
					moved: map[int]bool{}, side: map[int]int{}, inUse: map[netip.Addr]string{},
				}
				s.run()
			})
		})
	}
}

func (s *changeSim) run() {
	s.busyCluster(simFounders, s.bootstrap)
	s.check()
	for step := 0; step < 25 && !s.changed(); step++ {
		s.step()
		s.pass(time.Second + time.Duration(s.rand.IntN(3))*4*time.Second)
		s.allocateEverywhere(fmt.Sprint("step", step))
	}
	s.t.Log("finish the change")
	clear(s.side)
	s.bus.Heal()
	for i := 1; i <= s.peers; i++ {
		if s.nodes[name(i)] == nil || !s.moved[i] {
			s.launch(i, true)
		}
	}
	for round := range 12 {
		s.pass(5 * time.Second)
		s.allocateEverywhere(fmt.Sprint("round", round))
	}
	for _, n := range s.sorted() {
		s.allocate(n, "last")
	}
	s.check()
	s.pass(time.Minute)
	for _, n := range s.sorted() {
		require.Equal(s.t, s.nodes[name(1)].Status().Seeds, n.Status().Seeds)
		require.False(s.t, slices.ContainsFunc(n.Status().Strays, func(x ipam.Stray) bool { return x.Owner != "host" }))
	}
}

// changed reports whether all founders run with the larger range and reach each other, which ends the wait.
func (s *changeSim) changed() bool {
	for i := 1; i <= simFounders; i++ {
		if !s.moved[i] || s.nodes[name(i)] == nil || s.side[i] != s.side[1] {
			return false
		}
	}
	return true
}

func (s *changeSim) step() {
	i := 1 + s.rand.IntN(s.peers)
	switch choice := s.rand.IntN(10); {
	case choice < 3:
		s.launch(i, true)
	case choice < 4:
		s.launch(i, i > simFounders) // a founder undoes the change
	case choice < 5 && s.nodes[name(i)] != nil:
		s.t.Log("stop", i)
		s.stop(name(i))
	case choice < 7 && s.peers < simFounders+3 && s.nodes[name(1+i%simFounders)] != nil:
		side := s.side[1+i%simFounders]
		s.peers++
		i = s.peers
		alone := s.rand.IntN(2) == 0
		s.t.Log("new peer", i, "alone:", alone)
		if alone {
			s.side[i] = -1
			s.partition()
			s.moved[i] = true
			s.allocate(s.start(i, over(largeRange, hostIsReplaceable)), "host")
		}
		s.side[i] = side
		s.partition()
		if !alone {
			s.launch(i, true)
		}
	case choice < 9:
		s.side[i] = 1 - s.side[i]
		s.t.Log("sides", s.side)
		s.partition()
	default:
		s.t.Log("heal")
		clear(s.side)
		s.bus.Heal()
	}
}

func (s *changeSim) partition() {
	groups := make([][]peer.Name, 3)
	for i := 1; i <= s.peers; i++ {
		groups[s.side[i]+1] = append(groups[s.side[i]+1], name(i))
	}
	s.bus.Partition(groups...)
}

func (s *changeSim) launch(i int, moved bool) {
	s.t.Log("start", i, "with the larger range:", moved)
	if s.nodes[name(i)] != nil {
		s.stop(name(i))
	}
	universe := smallRange
	if s.moved[i] = moved; moved {
		universe = largeRange
	}
	s.start(i, over(universe, s.bootstrap, joining, hostIsReplaceable))
}

// allocateEverywhere starts a workload on each peer that can allocate an address now.
func (s *changeSim) allocateEverywhere(owner string) {
	for _, n := range s.sorted() {
		_, _ = n.Allocate(s.within(200*time.Millisecond), owner, netip.Prefix{})
	}
	s.check()
}

// check requires that no workload has the address of another workload.
func (s *changeSim) check() {
	for _, n := range s.sorted() {
		for _, o := range n.Owners() {
			if o.Owner == "host" {
				continue
			}
			who, a := fmt.Sprintf("%s at %v", o.Owner, n.name), o.Addrs[0].Addr()
			if other, taken := s.inUse[a]; taken {
				require.Equal(s.t, other, who, "%v is allocated again", a)
			}
			s.inUse[a] = who
		}
	}
}
