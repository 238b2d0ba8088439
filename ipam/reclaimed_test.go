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

// seededRand makes the choice of donors repeatable.
func seededRand(run, host int) func(*ipam.Config) {
	return func(c *ipam.Config) { c.Rand = rand.New(rand.NewPCG(uint64(run), uint64(host))) }
}

// allocateMany allocates further addresses on a host.
func (w *world) allocateMany(n *node, count int) (list []netip.Prefix) {
	w.t.Helper()
	for range count {
		list = append(list, w.allocate(n, ipam.Anonymous))
	}
	return list
}

func TestReclaimedAddressesAreUsedLast(t *testing.T) {
	removals := map[string]func(*world){
		"reclaim": func(w *world) { w.pass(12 * time.Minute) },
		"rmpeer": func(w *world) {
			w.pass(time.Minute)
			_, err := w.nodes[name(2)].TakeOver(w.within(time.Minute), name(1))
			require.NoError(w.t, err)
			w.pass(time.Second)
		},
	}

	for how, remove := range removals {
		for _, universe := range []string{"10.32.0.0/12", "10.32.0.0/24", "fd00:1::/64"} {
			t.Run(how+" "+universe, func(t *testing.T) {
				inWorld(t, universe, gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
					w.found(3)
					held := w.allocateMany(w.nodes[name(1)], 5)
					w.kill(name(1))
					remove(w)
					w.requireAllReclaimed()

					w.kill(name(2))
					w.start(2, soon(seed(1, 2, 3)))
					for i := 4; i <= 7; i++ {
						w.join(i, seededRand(1, i))
					}
					for _, n := range w.sorted() {
						w.allocateMany(n, 15)
					}

					returned := w.start(1, soon(seed(1, 2, 3)))
					w.pass(2 * time.Minute)
					for _, p := range held {
						require.Equal(t, []netip.Prefix{p}, returned.Lookup(p.Addr().String(), netip.Prefix{}))
					}
					w.requireOneRing()
				})
			})
		}
	}
}

func TestReclaimedAddressesFillTheSubnet(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
		w.found(2)
		held := w.allocateMany(w.nodes[name(2)], 20)
		w.kill(name(2))
		w.pass(12 * time.Minute)

		survivor := w.nodes[name(1)]
		survivor.Exclude([]netip.Prefix{netip.MustParsePrefix("10.32.0.160/29"), netip.MustParsePrefix("10.32.0.240/29")})
		w.allocateMany(survivor, 254-16-len(held))
		require.ElementsMatch(t, held, w.allocateMany(survivor, len(held)))
	})
}

// In an old cluster every range has been reclaimed, so the absent host did not begin at the first address either.
func TestRangeReclaimedRepeatedly(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(1)

		var held []netip.Prefix
		for i := 2; i < 8; i++ {
			for _, p := range w.allocateMany(w.join(i), 50) {
				require.NotContains(t, held, p)
				held = append(held, p)
			}
			w.kill(name(i))
			w.pass(12 * time.Minute)
		}
	})
}

// Two of five hosts are cut off for longer than the reclaim delay. Both sides get a new host, and all hosts allocate.
func TestLongPartitionMakesNoDuplicates(t *testing.T) {
	for run := range labtest.Size(t, 2, 20) {
		require.Zero(t, duplicatesAfterPartition(t, "10.32.0.0/12", run), "run %d", run)
	}
}

func duplicatesAfterPartition(t *testing.T, universe string, run int) (duplicates int) {
	inWorld(t, universe, gossiptest.Config{Seed: uint64(run)}, func(t *testing.T, w *world) {
		r := rand.New(rand.NewPCG(1, uint64(run)))
		allocateEverywhere := func() {
			for _, n := range w.sorted() {
				w.allocateMany(n, 1+r.IntN(5))
			}
		}

		w.found(5)
		allocateEverywhere()

		order := r.Perm(5)
		w.bus.Partition([]peer.Name{name(order[0] + 1), name(order[1] + 1), name(6)})
		w.pass(13 * time.Minute)
		allocateEverywhere()

		w.join(6, seededRand(run, 6))
		w.join(7, seededRand(run, 7))
		w.pass(time.Minute)
		allocateEverywhere()

		duplicates = w.twice()
	})
	return duplicates
}

func TestReclaimedRangeBeginsWithANetwork(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		network := []netip.Prefix{netip.MustParsePrefix("10.32.0.0/18")}
		w.found(1)
		w.nodes[name(1)].Exclude(network)
		held := w.allocateMany(w.nodes[name(1)], 5)

		heir := w.start(2, func(c *ipam.Config) {
			soon(joining)(c)
			c.NoSpares = true // it must have no other range
		})
		heir.Exclude(network)
		w.pass(time.Minute)

		w.kill(name(1))
		w.pass(10 * time.Second)
		w.removePeer(2, 1)
		w.pass(time.Minute)

		for _, p := range w.allocateMany(heir, 5) {
			require.NotContains(t, held, p)
		}
	})
}
