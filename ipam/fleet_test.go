package ipam_test

import (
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

// A lossOrder returns which of n hosts, sorted from old to new, is lost next.
type lossOrder func(r *rand.Rand, n int) int

func oldestFirst(*rand.Rand, int) int     { return 0 }
func newestFirst(_ *rand.Rand, n int) int { return n - 1 }
func randomOrder(r *rand.Rand, n int) int { return r.IntN(n) }

// A fleet replaces its hosts one at a time, all within one reclaim delay.
type fleet struct {
	universe  string
	bootstrap ipam.Bootstrap // of all hosts, old and new
	hosts     int
	order     lossOrder
	end       func(*world, peer.Name)
	run       int // seeds the random choices
}

// replacements returns how many new hosts get their addresses, up to limit.
func (f fleet) replacements(t *testing.T, limit int) (count int) {
	inWorld(t, f.universe, gossiptest.Config{Seed: 1, Gone: time.Second}, func(t *testing.T, w *world) {
		start := func(i int) *node {
			return w.start(i, func(c *ipam.Config) {
				c.Bootstrap = f.bootstrap
				c.Targets = func() int { return f.hosts - 1 }
				seededRand(f.run, i)(c)
			})
		}

		for i := range f.hosts {
			start(i + 1)
		}
		w.pass(time.Second)
		for _, n := range w.sorted() {
			w.allocate(n, "host")
		}

		r := rand.New(rand.NewPCG(2, uint64(f.run)))
		for ; count < limit; count++ {
			w.pass(10 * time.Second)
			n := start(100 + count)
			for range 3 {
				_, err := n.Allocate(w.within(10*time.Second), ipam.Anonymous, netip.Prefix{})
				if err != nil {
					return
				}
			}

			w.pass(10 * time.Second)
			w.requireNoDouble()
			f.end(w, w.sorted()[f.order(r, f.hosts+1)].name)
		}
	})
	return count
}

// Nine of twenty hosts fall silent, and the mesh has not dropped them yet. They have the most free addresses.
func TestRequestDoesNotWaitForEachSilentHost(t *testing.T) {
	inWorld(t, "10.32.0.0/12", gossiptest.Config{Seed: 1, Gone: -1}, func(t *testing.T, w *world) {
		seeds := seed(1, 2, 3, 4, 5, 6, 7, 8, 9)
		for i := 1; i <= 20; i++ {
			w.start(i, seeds)
		}
		w.pass(time.Second)
		_, err := w.nodes[name(10)].Allocate(w.within(time.Second), "x", netip.MustParsePrefix("10.32.1.0/24"))
		require.NoError(t, err)
		w.pass(time.Second)

		for i := 1; i <= 9; i++ {
			w.kill(name(i))
		}

		// Host 10 has only spare addresses, which it avoids while other hosts have plenty. Host 20 has no range.
		for _, i := range []int{10, 20} {
			began := time.Now()
			w.allocate(w.nodes[name(i)], "y")
			require.Less(t, time.Since(began), 4*time.Second, "host %d", i)
		}
	})
}

func TestFleetWithoutPermanentHosts(t *testing.T) {
	for what, c := range map[string]struct {
		order lossOrder
		want  int
	}{
		"oldest first": {oldestFirst, labtest.Size(t, 40, 90)}, // the range lasts for about 130 to 180
		"newest first": {newestFirst, labtest.Size(t, 30, 120)},
		"random":       {randomOrder, 20},
	} {
		t.Run(what, func(t *testing.T) {
			f := fleet{universe: "10.32.0.0/12", hosts: 3, order: c.order, end: (*world).kill}
			require.Equal(t, c.want, f.replacements(t, c.want))
		})
	}
}

// Each new host builds the first ring from its configuration, and must still see that it is the youngest host.
func TestFleetWithSeeds(t *testing.T) {
	f := fleet{
		universe:  "10.32.0.0/12",
		bootstrap: ipam.Seed(name(1), name(2), name(3)),
		hosts:     3,
		order:     oldestFirst,
		end:       (*world).kill,
	}

	want := labtest.Size(t, 40, 90)
	require.Equal(t, want, f.replacements(t, want))
}
