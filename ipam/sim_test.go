package ipam_test

import (
	"cmp"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	simSeeds = flag.Int("seeds", 0, "how many simulations TestSimulation runs; 0 means 3 in the quick tier, and 25 otherwise")
	simTrace = flag.Bool("trace", false, "tell what happens in them")
	simFirst = flag.Uint64("seed", 1, "the first of them")
)

// TestSimulation: clusters of 3 to 20 peers run with loss, duplication, partitions, crashes, restarts with and without a
// store, claims, takeovers of peers that return, reclaims, and full disks. Answers hold over restarts. No address is used twice, except
// for the reasons in simexceptions_test.go. After all is repaired the peers have one ring, in which every address is in use
// or can be allocated.
func TestSimulation(t *testing.T) {
	events, seeds := new(tally), cmp.Or(*simSeeds, labtest.Size(t, 3, 25))
	for i := range seeds {
		seed := *simFirst + uint64(i)
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Cleanup(func() {
				if t.Failed() {
					t.Logf("replay: go test ./ipam -run '^TestSimulation$' -args -seeds=1 -seed=%d", seed)
				}
			})
			require.Empty(t, simulate(t, drawPlan(seed), events))
		})
	}
	t.Logf("%v", events.times)
	if seeds >= 25 { // enough for the rarer things to happen
		require.NotZero(t, events.times["address ranges reclaimed"])
		require.NotZero(t, events.times["address ring confirmed by a majority"])
		require.NotZero(t, events.times["a disk is lost"])
		require.NotZero(t, events.times["a disk is full"])
		require.NotZero(t, events.times["voters changed"])
	}
}

// plan is what a simulation is like.
type plan struct {
	seed      uint64
	net       gossiptest.Config
	cidr      string
	size      int
	bootstrap string                          // see below
	delay     time.Duration                   // after which unreachable peers are reclaimed; negative: never
	hasty     bool                            // the operator takes over peers while others are down that may have newer rings
	leaves    float64                         // the probability that a peer starts as a leaf
	weaken    func(*ipam.Allocator)           // removes a safeguard; nil: none
	store     func(*ipam.MemStore) ipam.Store // wraps the store of a peer; nil: nothing does
}

// The kinds of bootstrap in a simulation.
const (
	counted     = "counted"     // the peers are told how many they are
	grown       = "grown"       // they are not, and all start within reach of each other
	conflicting = "conflicting" // they are not, and there may be conflicting rings: until these merge, addresses may be in use twice
)

// plain draws a plan without reclaiming.
func plain(seed uint64, r *rand.Rand) plan {
	p := plan{
		seed: seed,
		net: gossiptest.Config{
			Seed: seed, Loss: r.Float64() * 0.2, Duplicate: r.Float64() * 0.1, Interval: 10 * time.Second,
			Delay: time.Duration(1+r.IntN(200)) * time.Millisecond,
		},
		cidr:      fmt.Sprintf("10.32.0.0/%d", 24+r.IntN(5)),
		size:      3 + r.IntN(5),
		bootstrap: counted,
		delay:     -1,
	}
	if r.IntN(12) == 0 {
		p.size = 3 + r.IntN(18)
	}
	if r.IntN(3) == 0 {
		four := netip.MustParsePrefix(p.cidr)
		p.cidr = fmt.Sprintf("fd00:1:2:3:4::/%d", 96+four.Bits())
	}
	return p
}

// drawPlan draws any plan.
func drawPlan(seed uint64) plan {
	r := rand.New(rand.NewPCG(seed, 1))
	p := plain(seed, r)
	p.bootstrap = []string{counted, counted, grown, conflicting}[r.IntN(4)]
	if p.bootstrap != conflicting && r.IntN(2) == 0 {
		p.delay = 8 * time.Minute
		if r.IntN(2) == 0 {
			p = reclaimed(p)
		}
	}
	p.hasty = r.IntN(5) == 0
	p.leaves = []float64{0, 0, 0.4, 1}[r.IntN(4)]
	return p.vary(rand.New(rand.NewPCG(seed, 4)))
}

// vary makes some plans larger in one way or another.
func (p plan) vary(r *rand.Rand) plan {
	harsh := p.delay == harshDelay
	if r.IntN(4) == 0 {
		bits := 64 + 8*r.IntN(5)
		p.cidr = netip.PrefixFrom(netip.MustParseAddr("fd00:1:2:3::"), bits).String()
	}
	switch more := r.IntN(5) == 0; {
	case harsh:
		p.size = 3 + min(r.IntN(6), r.IntN(6))
	case more:
		p.size = max(p.size, 8+r.IntN(3))
	}
	return p
}

// simulate runs p, and returns the first failure; empty if there is none.
func simulate(t *testing.T, p plan, events *tally) (wrong string) {
	inWorld(t, p.cidr, p.net, func(t *testing.T, w *world) {
		s := &sim{
			plan: p, world: w, begun: time.Now(), r: rand.New(rand.NewPCG(p.seed, 0)), events: events,
			leafRand: rand.New(rand.NewPCG(p.seed, 6)), disks: rand.New(rand.NewPCG(p.seed, 7)),
			cutRand: rand.New(rand.NewPCG(p.seed, 2)), losses: rand.New(rand.NewPCG(p.seed, 5)), lostStore: make(map[peer.Name]bool), takenOver: make(map[int]bool), wronglyTaken: make(map[int]bool),
			downAt: make(map[int]time.Time), until: make(map[int]time.Time), removed: make(map[int]bool),
			promised: make(map[netip.Addr]promise), exceptions: newExceptions(),
		}
		w.made = p.weaken
		s.begin()
		for range 60 + s.r.IntN(60) {
			if s.wrong != "" {
				break
			}
			s.step()
			s.wait(time.Duration(s.r.IntN(5000)) * time.Millisecond)
			s.age()
		}
		if s.wrong == "" {
			s.heal()
		}
		wrong = s.wrong
	})
	return wrong
}

// begin starts the peers.
func (s *sim) begin() {
	if s.bootstrap == grown {
		s.grow()
		return
	}
	if s.r.IntN(2) == 0 {
		s.partition()
	}
	for i := range s.size {
		if s.r.IntN(3) > 0 {
			s.up(i + 1)
		}
	}
}

// grow starts the peers in any order and pace, while all reach each other and ask for addresses at once.
func (s *sim) grow() {
	pace := s.r.IntN(4000)
	for _, i := range s.r.Perm(s.size) {
		s.up(i + 1)
		s.allocateSome(s.nodes[name(i+1)])
		s.wait(time.Duration(s.r.IntN(pace+1)) * time.Millisecond)
	}
	s.wait(2 * time.Minute)
}

// up starts a peer, with its own draws so that the same seed is the same run.
func (s *sim) up(i int) {
	delete(s.downAt, i)
	delete(s.wronglyTaken, i)
	s.trace("%v starts", name(i))
	s.world.leaves[i] = s.plan.leaves > 0 && s.leafRand.Float64() < s.plan.leaves
	s.start(i, func(c *ipam.Config) {
		c.ReclaimAfter = s.delay
		c.Log = slog.New(logHandler(func(r slog.Record) { s.logged(i, r) }))
		c.Rand = rand.New(rand.NewPCG(s.r.Uint64(), 0))
		if s.bootstrap == counted {
			c.Bootstrap = ipam.Consensus(s.size)
		} else {
			c.Targets = func() int { return i % 3 }
		}
		if s.store != nil {
			c.Store = s.store(s.stores[name(i)])
		}
	})
	if s.r.IntN(3) == 0 { // before it has received a current ring
		s.claimOne(s.nodes[name(i)])
		s.allocateSome(s.nodes[name(i)])
	}
}
