package mesh

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/internal/plumtree"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// simulation is a mesh of routers on a network in memory.
type simulation struct {
	t   *testing.T
	net *meshtest.Network
	mu  sync.Mutex // over rs, which others look at
	rs  []*running
	uid map[peer.Name]peer.UID

	configure func(i int, c *Config) // changes what start makes
	random    *rand.Rand
}

// start starts peer i, which joins through an earlier one, or starts it again.
func (s *simulation) start(i int) {
	c := inMemory(s.net, i)
	if i > 1 {
		c.Targets = []string{host(1 + (i-2)/2).String()}
	}
	if s.configure != nil {
		s.configure(i, &c)
	}
	r := start(s.t, c)
	s.mu.Lock()
	defer s.mu.Unlock()
	if i <= len(s.rs) {
		s.rs[i-1] = r
	} else {
		s.rs = append(s.rs, r)
	}
	s.uid[name(i)] = r.Self().UID
}

func newSimulation(t *testing.T) *simulation {
	return &simulation{t: t, net: meshtest.NewNetwork(time.Millisecond), uid: map[peer.Name]peer.UID{}}
}

func (s *simulation) stop() {
	for _, r := range s.rs {
		r.stop()
	}
}

// disagreement says where peers do not know who is there; empty if all do.
func (s *simulation) disagreement() string {
	var versions map[peer.Name]uint64
	for _, r := range s.rs {
		members := r.Members()
		if len(members) != len(s.rs) {
			return fmt.Sprintf("%s knows %d", r.Self().Name, len(members))
		}
		for _, m := range members {
			if m.UID != s.uid[m.Name] {
				return fmt.Sprintf("%s knows an old %s", r.Self().Name, m.Name)
			}
		}
		mine := map[peer.Name]uint64{}
		for _, e := range r.view.Load().graph.Entries() {
			mine[e.Name] = e.Version
		}
		if versions == nil {
			versions = mine
		}
		for n, v := range mine {
			if versions[n] != v {
				return fmt.Sprintf("%s has version %d of %s, another %d", r.Self().Name, v, n, versions[n])
			}
		}
	}
	return ""
}

// soaking reports whether the tests run as part of `make soak`.
func soaking() bool { return os.Getenv("OVERWEAVE_SEEDS") != "" }

// seeds is like labtest.Seeds with one seed in the quick tier. The race detector gets only one seed too.
func seeds(t *testing.T, full int) []uint64 {
	if underRace {
		full = 1
	}
	return labtest.Seeds(t, 1, full)
}

// agree waits until all agree on who is there and how they are connected.
func (s *simulation) agree(within time.Duration) {
	s.t.Helper()
	start := time.Now()
	for s.disagreement() != "" && time.Since(start) < within {
		time.Sleep(500 * time.Millisecond)
	}
	require.Empty(s.t, s.disagreement(), "after %s", within)
}

// TestSimulation breaks a mesh of 50 peers, or 10 in the quick tier, in random ways. Two gossip intervals
// after the last repair, at most, all agree.
func TestSimulation(t *testing.T) {
	for _, seed := range seeds(t, 3) {
		ok := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { simulate(t, seed) })
		})
		if !ok {
			t.Logf("replay: OVERWEAVE_SEEDS=1 OVERWEAVE_FIRST_SEED=%d go test -count=1 -run '^TestSimulation$' ./mesh", seed)
		}
	}
}

func simulate(t *testing.T, seed uint64) {
	s := newSimulation(t)
	s.random = rand.New(rand.NewPCG(seed, 1))
	mixed := seed%2 == 1 // half of the peers speak the protocol of Weave Net only
	s.configure = func(i int, c *Config) {
		c.ConnLimit = 12
		c.NoDeltas = mixed && i%2 == 0
	}
	for i := range labtest.Size(t, 10, 50) {
		s.start(i + 1)
	}
	s.agree(2 * defaultGossipInterval)
	for range 5 {
		s.trouble()
	}
	s.healAll()
	s.agree(2 * defaultGossipInterval)
	s.stop()
}

func (s *simulation) any() int { return 1 + s.random.IntN(len(s.rs)) }

// trouble cuts the mesh in two, or cuts some links, resets others, loses traffic, or restarts peers, and lets some time
// pass.
func (s *simulation) trouble() {
	n := len(s.rs)
	switch s.random.IntN(5) {
	case 0:
		at := s.random.Perm(n)
		for _, i := range at[:n/2] {
			for _, j := range at[n/2:] {
				s.net.Cut(host(1+i), host(1+j))
			}
		}
	case 1:
		for range n {
			s.net.Cut(host(s.any()), host(s.any()))
		}
	case 2:
		for range n {
			s.net.Reset(host(s.any()), host(s.any()))
		}
	case 3:
		s.net.SetLoss(0.1+0.4*s.random.Float64(), rand.New(rand.NewPCG(s.random.Uint64(), 2)).Float64)
	case 4:
		for range 1 + s.random.IntN(5) {
			i := s.any()
			s.rs[i-1].stop()
			s.start(i)
		}
	}
	time.Sleep(time.Duration(s.random.IntN(100)) * time.Second)
	if s.random.IntN(2) == 0 {
		s.healAll()
	}
}

// healAll ends cuts and loss.
func (s *simulation) healAll() {
	s.net.SetLoss(0, nil)
	for i := range s.rs {
		for j := range i {
			s.net.Heal(host(i+1), host(j+1))
		}
	}
}

// shape returns the most links of a peer, and the longest way between two.
func (s *simulation) shape() (most, diameter int) {
	for _, r := range s.rs {
		g := r.view.Load().graph
		most = max(most, len(r.view.Load().neighbours))
		depth := map[peer.Name]int{g.Own().Name: 0}
		for queue := []peer.Name{g.Own().Name}; len(queue) > 0; queue = queue[1:] {
			diameter = max(diameter, depth[queue[0]])
			for e := range g.Neighbours(queue[0]) {
				if _, seen := depth[e.Name]; !seen {
					depth[e.Name], queue = depth[queue[0]]+1, append(queue, e.Name)
				}
			}
		}
	}
	return most, diameter
}

// TestSimRestart: a restarted peer is recognised at once, and its previous run is dropped.
func TestSimRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t)
		for i := 1; i <= 6; i++ {
			s.start(i)
		}
		s.agree(time.Minute)
		for range 3 {
			s.rs[5].stop()
			s.start(6)
			s.agree(3 * time.Second)
		}
		s.stop()
	})
}

// TestSimStarved: a peer whose traffic stops for a minute returns, without an effect on others.
func TestSimStarved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t)
		for i := 1; i <= 8; i++ {
			s.start(i)
		}
		time.Sleep(30 * time.Second)
		before := map[int][]ConnStatus{}
		for i := 1; i < 8; i++ {
			before[i] = s.among(i)
			s.net.Cut(host(1), host(i+1))
		}
		time.Sleep(60 * time.Second)
		s.healAll()
		s.agree(2 * defaultGossipInterval)
		require.NotEmpty(t, s.rs[0].Status().Connections)
		for i, conns := range before {
			after := s.among(i)
			require.Len(t, after, len(conns))
			for k, c := range after {
				require.Equal(t, conns[k].Since, c.Since, "no other connection has ended")
			}
		}
		s.stop()
	})
}

// among returns the connections of a peer to others than the first.
func (s *simulation) among(i int) []ConnStatus {
	return slices.DeleteFunc(s.rs[i].Status().Connections, func(c ConnStatus) bool { return c.Name == name(1) })
}

func isDuplicate(err error) bool { return errors.Is(err, reason.ErrDuplicate) }

// TestEagerLinks: new entries are pushed over few links, which connect the whole mesh.
func TestEagerLinks(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		const peers = 60
		s := newSimulation(t)
		s.configure = func(_ int, c *Config) { c.FullMesh = -1 }
		for i := 1; i <= peers; i++ {
			s.start(i)
		}
		s.agree(time.Minute)
		time.Sleep(time.Minute)
		s.agree(time.Minute)
		eager, total := map[peer.Name][]peer.Name{}, 0
		for _, r := range s.rs {
			<-r.loop.Do(func() {
				require.Len(t, r.neighbours, peers-1)
				self := r.Self().Name
				for name, n := range r.neighbours {
					if n.tree.Eager() {
						eager[self] = append(eager[self], name)
					}
				}
				require.GreaterOrEqual(t, len(eager[self]), plumtree.MinEager)
				total += len(eager[self])
			})
		}
		require.Less(t, total, 2*(plumtree.MinEager+1)*peers)
		reached, next := map[peer.Name]bool{name(1): true}, []peer.Name{name(1)}
		for len(next) > 0 {
			p := next[0]
			next = next[1:]
			for _, q := range eager[p] {
				if !reached[q] {
					reached[q], next = true, append(next, q)
				}
			}
		}
		require.Len(t, reached, peers)
		s.stop()
	})
}
