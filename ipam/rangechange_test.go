package ipam_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// over returns a tweak that sets the universe, and then applies further tweaks.
func over(universe string, more ...func(*ipam.Config)) func(*ipam.Config) {
	return func(c *ipam.Config) {
		c.Universe = netip.MustParsePrefix(universe)
		for _, tweak := range more {
			tweak(c)
		}
	}
}

// busyCluster starts peers 1 to n, with five addresses each.
func (w *world) busyCluster(n int, tweak func(*ipam.Config)) {
	for i := range n {
		w.start(i+1, tweak)
	}
	w.pass(time.Second)
	for _, x := range w.sorted() {
		for i := range 5 {
			w.allocate(x, fmt.Sprint("old", i))
		}
	}
	w.pass(time.Minute)
}

func (w *world) restart(i int, tweak func(*ipam.Config)) *node {
	w.stop(name(i))
	return w.start(i, tweak)
}

// requireWaits checks that a peer allocates nothing, and that its error and its status name both ranges.
func (w *world) requireWaits(n *node, ranges ...string) {
	w.t.Helper()
	_, err := n.Allocate(w.within(2*time.Minute), "refused", netip.Prefix{})
	for _, r := range ranges {
		require.ErrorContains(w.t, err, r)
		require.Contains(w.t, n.Status().NotGiving, r)
		require.Contains(w.t, n.Status().State, r)
	}
}

// TestRangeChangesHostByHost checks that no address is allocated twice, although every restarted peer has
// calls that take the lowest addresses as soon as they can.
func TestRangeChangesHostByHost(t *testing.T) {
	const peers = 5
	for what, tt := range map[string]struct {
		before, after string
		bootstrap     func(*ipam.Config)
	}{
		"doubled":    {"10.32.0.0/24", "10.32.0.0/23", consensus(peers)},
		"downwards":  {"10.32.1.0/24", "10.32.0.0/22", consensus(0)},
		"halved":     {"10.32.0.0/23", "10.32.0.0/24", consensus(peers)},
		"upper half": {"10.32.0.0/23", "10.32.1.0/24", consensus(0)},
		"seeded":     {"10.32.0.0/24", "10.32.0.0/23", seed(1, 2, 3, 4, 5)},
		"IPv6 ring":  {"fd00::/120", "fd00::/119", consensus(peers)},
	} {
		t.Run(what, func(t *testing.T) {
			inWorld(t, tt.before, gossiptest.Config{Delay: 20 * time.Millisecond}, func(t *testing.T, w *world) {
				w.busyCluster(peers, tt.bootstrap)
				w.universe = netip.MustParsePrefix(tt.after)
				want := map[peer.Name]int{}
				for i := peers; i > 0; i-- {
					for _, o := range w.nodes[name(i)].Owners() {
						if w.universe.Contains(o.Addrs[0].Addr()) {
							want[name(i)]++
						}
					}
					n := w.restart(i, tt.bootstrap)
					for j := range 30 {
						ctx := w.within(time.Hour)
						go func() { _, _ = n.Allocate(ctx, fmt.Sprint("new", j), netip.Prefix{}) }()
					}
					if i > 1 {
						w.requireWaits(n, tt.before, tt.after)
						w.allocate(w.nodes[name(1)], fmt.Sprint("meanwhile", i))
					}
				}
				w.pass(5 * time.Minute)
				w.requireOneRing()
				for _, n := range w.sorted() {
					s := n.Status()
					require.Len(t, n.Owners(), want[n.name]+30, "%v", n.name)
					require.Empty(t, s.Strays)
					require.Empty(t, s.Faults)
					require.Empty(t, s.NotGiving)
					saved, err := w.stores[n.name].Load()
					require.NoError(t, err)
					require.Len(t, saved.Holdings, want[n.name]+30, "allocations outside the new range are deleted")
				}
			})
		})
	}
}

func TestWrongRangeCostsNothing(t *testing.T) {
	for _, wrong := range []string{"10.32.0.0/23", "10.32.0.0/26", "10.99.0.0/24"} {
		inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
			w.busyCluster(3, consensus(3))
			before := w.nodes[name(3)].Owners()
			for range 2 {
				n := w.restart(3, over(wrong, consensus(3)))
				_, err := n.Allocate(w.within(time.Minute), "refused", netip.Prefix{})
				require.ErrorIs(t, err, ipam.ErrNoRing)
				for _, at := range []*node{n, w.nodes[name(1)]} {
					require.Contains(t, at.Status().Faults[0].Reason, wrong)
					require.Contains(t, at.Status().Faults[0].Reason, "10.32.0.0/24")
				}
			}
			n := w.restart(3, consensus(3))
			require.Equal(t, before, n.Owners())
			require.NotEmpty(t, n.Status().Entries, "the ring comes from the store")
			w.allocate(n, "new")
			w.pass(time.Minute)
			w.requireOneRing()
			require.Empty(t, w.nodes[name(1)].Status().Faults)
		})
	}
}

// TestRangeChangeWaitsForAbsentOwner checks that a peer that is down counts, because its workloads may be
// running.
func TestRangeChangeWaitsForAbsentOwner(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.busyCluster(3, consensus(3))
		for i := range 3 {
			w.stop(name(i + 1))
		}
		larger := over("10.32.0.0/23", consensus(3))
		a, b := w.start(1, larger), w.start(2, larger)
		w.requireWaits(a, "10.32.0.0/24", "10.32.0.0/23", name(3).String())
		w.start(3, larger)
		w.stop(name(2))
		w.requireWaits(a, name(2).String())
		_, err := a.TakeOver(w.within(time.Minute), name(3))
		require.ErrorIs(t, err, ipam.ErrReachable)
		for _, n := range w.sorted() {
			gone, known, err := n.Find(b.name.String())
			require.True(t, known, err)
			_, err = n.TakeOver(w.within(time.Minute), gone)
			require.NoError(t, err)
		}
		w.allocate(a, "new")
		w.pass(time.Minute)
		w.requireOneRing()
	})
}

func TestNewPeersWithOverlappingRange(t *testing.T) {
	for what, bootstrap := range map[string]func(*ipam.Config){
		"vote":  consensus(2),
		"seeds": func(c *ipam.Config) { c.Bootstrap, c.Targets = ipam.Seed(name(4), name(5)), func() int { return 1 } },
	} {
		t.Run(what, func(t *testing.T) {
			inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
				w.busyCluster(3, consensus(3))
				newcomers := []*node{w.start(4, over("10.32.0.0/23", bootstrap)), w.start(5, over("10.32.0.0/23", bootstrap))}
				w.pass(time.Second)
				for _, n := range newcomers {
					w.requireWaits(n, "10.32.0.0/24", "10.32.0.0/23")
				}
				w.allocate(w.nodes[name(1)], "the cluster goes on")
				require.Contains(t, w.nodes[name(1)].Status().Faults[0].Reason, "received: 10.32.0.0/23, ours: 10.32.0.0/24")
				w.stop(name(5))
				w.allocate(w.restart(4, nil), "corrected")
				w.requireNoDouble()
			})
		})
	}
}

// TestFirstVoteWithOverlappingRanges checks that founders with different ranges do not create a ring each,
// and that an observer with the wrong range delays nothing.
func TestFirstVoteWithOverlappingRanges(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, consensus(2)), w.start(2, over("10.32.0.0/23", consensus(2)))
		w.start(3, over("10.32.0.0/12", func(c *ipam.Config) { c.Bootstrap = ipam.Observer() }))
		w.pass(time.Second)
		w.requireWaits(a, "10.32.0.0/24", "10.32.0.0/23")
		w.requireWaits(b, "10.32.0.0/24", "10.32.0.0/23")
		w.allocate(w.restart(2, consensus(2)), "x")
		w.allocate(a, "x")
		w.requireNoDouble()
	})
}

func TestLonePeerChangesRange(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		old := w.allocate(w.start(1, nil), "old")
		n := w.restart(1, over("10.32.0.0/16"))
		p, err := n.Allocate(w.within(time.Second), "new", netip.Prefix{})
		require.NoError(t, err)
		require.Equal(t, "10.32.0.0/16", p.Masked().String())
		require.NotEqual(t, old.Addr(), p.Addr())
		require.Equal(t, old.Addr(), w.allocate(n, "old").Addr())
		require.Len(t, w.restart(1, over("10.32.0.0/16")).Owners(), 2)
	})
}

// TestReclaimedAddressAfterRangeChange checks that a peer does not trust an address that was reclaimed in
// the former ring.
func TestReclaimedAddressAfterRangeChange(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.busyCluster(2, consensus(2))
		a, old := w.nodes[name(1)], w.nodes[name(2)].Lookup("old1", netip.Prefix{})
		w.stop(name(2))
		w.pass(time.Minute)
		_, err := a.TakeOver(w.within(time.Minute), name(2))
		require.NoError(t, err)
		require.NoError(t, a.Claim(w.within(time.Minute), "successor", old[0]))
		b := w.start(2, over("10.32.0.0/23", consensus(2)))
		_, err = b.Verify(w.within(time.Minute), "old1")
		require.Error(t, err)
		w.restart(1, over("10.32.0.0/23", consensus(2)))
		w.pass(time.Minute)
		denied := func(n *node) bool {
			return slices.ContainsFunc(n.Status().Strays, func(s ipam.Stray) bool { return s.Denied && s.Addr == old[0].Addr() })
		}
		require.True(t, slices.ContainsFunc(w.sorted(), denied), "the duplicate is reported")
	})
}

// TestLoneRingWithReplaceableAddress checks that a peer with the lowest name does not displace a cluster's
// ring, and learns that its own address is taken.
func TestLoneRingWithReplaceableAddress(t *testing.T) {
	replaceable := func(c *ipam.Config) { c.Replaceable = func(owner string) bool { return owner == "host" } }
	for what, prepare := range map[string]func(*world) *node{
		"connected later": func(w *world) *node { return w.start(1, replaceable) },
		"stored by an earlier release": func(w *world) *node {
			w.allocate(w.start(1, nil), "host")
			return w.restart(1, replaceable)
		},
		"with a workload": func(w *world) *node {
			n := w.start(1, replaceable)
			w.allocate(n, "host")
			w.allocate(n, "workload")
			return n
		},
	} {
		t.Run(what, func(t *testing.T) {
			inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
				w.bus.Partition([]peer.Name{name(1)}, []peer.Name{name(5), name(6)})
				first := w.start(5, nil) // nothing is replaceable here
				w.allocate(first, "host")
				w.allocate(w.start(6, joining), "workload")
				lone := prepare(w)
				w.allocate(lone, "host")
				w.bus.Heal()
				w.pass(2 * time.Minute)
				for _, n := range w.sorted() {
					require.Equal(t, []peer.Name{name(5)}, n.Status().Seeds)
				}
				lost, err := lone.Verify(w.within(time.Minute), "host")
				require.NoError(t, err)
				require.Len(t, lost, 1)
			})
		})
	}
}
