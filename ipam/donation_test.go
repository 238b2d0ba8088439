package ipam_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// One of five hosts leaves at a time, and a new host with some containers replaces it.
func TestReplacedHostsReuseTokens(t *testing.T) {
	replacements := labtest.Size(t, 40, 120)
	inWorld(t, "10.32.0.0/20", gossiptest.Config{Seed: 1, Gone: time.Second}, func(t *testing.T, w *world) {
		r := rand.New(rand.NewPCG(1, 2))
		for i := range replacements {
			n := w.start(i+1, func(c *ipam.Config) { c.Bootstrap, c.Rand = ipam.Seed(name(1)), rand.New(rand.NewPCG(1, uint64(i))) })
			w.pass(time.Second)
			for j := range 1 + r.IntN(20) {
				w.allocate(n, fmt.Sprint(j))
			}
			w.pass(6 * time.Second)
			if i >= 5 {
				leaving := w.sorted()[r.IntN(5)]
				require.NoError(t, leaving.Release(w.within(time.Minute)))
				w.pass(time.Second)
				w.stop(leaving.name)
				w.pass(2 * time.Second)
			}
		}
		w.requireOneRing()
		tokens := len(w.sorted()[0].Status().Entries)
		t.Logf("%d tokens", tokens)
		require.Less(t, tokens, 20)
	})
}

// A new peer asks for a range before it has learned which subnets are excluded.
func TestDonorKeepsExcludedSubnets(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		excluded := netip.MustParsePrefix("10.32.0.128/25")
		w.start(1, seed(1)).Exclude([]netip.Prefix{excluded})
		n := w.start(2, seed(1))
		w.pass(time.Second)
		require.False(t, excluded.Contains(w.allocate(n, "default").Addr()))
		_, err := n.Allocate(w.within(time.Second), "member", excluded)
		require.NoError(t, err)
	})
}

// An excluded subnet divides the universe, and the lower part belongs to a peer that does not respond.
func TestSilentOwnerOfLowestPart(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{Gone: -1}, func(t *testing.T, w *world) {
		for i := range 3 {
			w.start(i+1, seed(1, 2)).Exclude([]netip.Prefix{netip.MustParsePrefix("10.32.0.120/29")})
		}
		w.pass(100 * time.Millisecond)
		w.kill(name(1))
		_, err := w.nodes[name(3)].Allocate(w.within(3*time.Second), "x", netip.Prefix{})
		require.NoError(t, err)
	})
}

// Random hosts take addresses in one subnet and free them again, as the members of successive networks do.
func TestReusedSubnetDoesNotCrumble(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{Seed: 1, Gone: time.Second}, func(t *testing.T, w *world) {
		subnet, r := netip.MustParsePrefix("10.32.7.0/24"), rand.New(rand.NewPCG(1, 2))
		for i := range 24 {
			n := w.start(i+1, func(c *ipam.Config) { c.Bootstrap, c.Rand = ipam.Seed(name(1)), rand.New(rand.NewPCG(1, uint64(i))) })
			n.Exclude([]netip.Prefix{subnet})
			n.Spread([]netip.Prefix{subnet})
			w.pass(time.Second)
			_, err := n.Allocate(w.within(10*time.Second), "member", subnet)
			require.NoError(t, err)
			require.NoError(t, n.FreeAll(w.within(time.Second), "member"))
			w.pass(6 * time.Second)
			if i >= 10 {
				leaving := w.sorted()[r.IntN(10)]
				require.NoError(t, leaving.Release(w.within(time.Minute)))
				w.pass(time.Second)
				w.stop(leaving.name)
			}
		}
		tokens := 0
		for _, e := range w.sorted()[0].Status().Entries {
			if subnet.Contains(netip.MustParseAddr(e.Token)) {
				tokens++
			}
		}
		require.LessOrEqual(t, tokens, 8)
	})
}
