package ipam_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/mesh/peer"
)

// TestLoneHostJoinsCluster has a host with a lower name allocate an address before it meets a cluster,
// which was founded by one host too.
func TestLoneHostJoinsCluster(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		inCluster(t, func(t *testing.T, w *world) {
			first := w.allocate(w.start(10, nil), "x")
			w.join(11)
			w.allocate(w.nodes[name(10)], "y")
			w.pass(time.Minute)
			w.bus.Partition([]peer.Name{name(1)})
			lone := w.start(1, nil)
			p := w.allocate(lone, "x")
			require.NotEqual(t, first, p)
			if restarts {
				w.kill(name(1))
				lone = w.start(1, nil)
			}
			require.True(t, conflict.Unused(lone.GossipedRing()), "the other peers must see that the ring is unused")

			w.bus.Heal()
			w.pass(time.Minute)
			for _, n := range w.sorted() {
				require.Equal(t, []peer.Name{name(10)}, n.Status().Seeds)
			}
			require.Equal(t, []netip.Prefix{p}, lone.Lookup("x", netip.Prefix{}))
			require.Empty(t, lone.Status().Strays)
			w.requireOneRing()
		})
	}
}

// TestLoneHostKeepsRingAgainstUnusedRing checks that hiding its addresses from clusters does not cost a
// single host its ring.
func TestLoneHostKeepsRingAgainstUnusedRing(t *testing.T) {
	for _, user := range []int{1, 2} {
		t.Run(fmt.Sprint(user), func(t *testing.T) {
			inCluster(t, func(t *testing.T, w *world) {
				w.bus.Partition([]peer.Name{name(1)})
				w.allocate(w.start(user, nil), "x")
				require.NoError(t, w.start(3-user, nil).Prime(w.within(time.Second)))
				w.bus.Heal()
				w.pass(time.Minute)
				for _, n := range w.sorted() {
					require.Equal(t, []peer.Name{name(user)}, n.Status().Seeds)
				}
			})
		})
	}
}

func TestClusterOfOneBeginsAtFirstAddress(t *testing.T) {
	for _, tweak := range []func(*ipam.Config){consensus(1), seed(1)} {
		inCluster(t, func(t *testing.T, w *world) {
			require.Equal(t, "10.32.0.1/12", w.allocate(w.start(1, tweak), "x").String())
		})
	}
}
