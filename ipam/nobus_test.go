package ipam_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

func TestWithoutBusNeverWaits(t *testing.T) {
	for _, universe := range []string{"10.9.0.0/24", "10.32.0.0/12", "fd00::/64"} {
		onHost(t, func(t *testing.T, h *host) {
			var db netip.Prefix
			for i, pause := range []time.Duration{0, time.Minute, 400 * 24 * time.Hour} {
				time.Sleep(pause)

				began := time.Now()
				owned := h.run(0, universe, func(a *ipam.Allocator) {
					lost, err := a.Verify(t.Context(), "db")
					require.NoError(t, err)
					require.Empty(t, lost)

					got, err := a.Allocate(t.Context(), "db", netip.Prefix{})
					require.NoError(t, err)
					require.True(t, i == 0 || got == db)
					db = got

					_, err = a.Allocate(t.Context(), ipam.Anonymous, netip.Prefix{})
					require.NoError(t, err)
					require.Equal(t, began, time.Now())

					time.Sleep(time.Minute)
				})
				require.Len(t, owned, i+2)
			}
		})
	}
}

func TestStoreWithoutBusGetsAnyName(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		before := h.allocate(0, "10.9.0.0/24", "db", "web")
		h.allocate(0, "10.90.0.0/24")

		require.Equal(t, before, h.allocate(7, "10.9.0.0/24"))
		require.Equal(t, before, h.allocate(8, "10.9.0.0/24"), "no other peer knows the first name")
		require.Equal(t, before, h.allocate(0, "10.9.0.0/24"))
	})
}

func TestStoreWithoutBusJoinsCluster(t *testing.T) {
	for what, c := range map[string]struct {
		bootstrap func(*ipam.Config)
		running   bool // the other peers have a ring already
	}{
		"founds":          {nil, false},
		"founds of three": {consensus(3), false},
		"founds seeded":   {seed(1, 2, 3), false},
		"joins":           {nil, true},
		"joins seeded":    {seed(2, 3), true},
	} {
		t.Run(what, func(t *testing.T) {
			inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
				h := &host{t: t}
				before := h.run(0, "10.32.0.0/24", func(a *ipam.Allocator) {
					for owner, p := range map[string]string{"db": "10.32.0.9/24", "web": "10.32.0.200/24"} {
						require.NoError(t, a.Claim(t.Context(), owner, netip.MustParsePrefix(p)))
					}
				})

				others := []*node{w.start(2, c.bootstrap), w.start(3, c.bootstrap)}
				if c.running {
					w.pass(time.Minute)
					w.allocate(others[0], "early")
					w.allocate(others[1], "early")
				}

				w.stores[name(1)] = &h.store
				a := w.start(1, c.bootstrap)
				w.pass(time.Minute)
				for _, owner := range numbered("new", 240) {
					w.allocate(others[len(owner)%2], owner)
				}

				w.pass(time.Minute)
				require.Equal(t, before, a.Owners())
				require.Empty(t, a.Status().Strays)
				w.requireOneRing()

				w.stop(name(1))
				_, err := ipam.New(h.config(0, "10.32.0.0/24"))
				require.ErrorContains(t, err, "set Config.Bus")
				require.Empty(t, h.allocate(name(9), "10.32.0.0/24"), "a clone of a member inherits nothing")
			})
		})
	}
}

// TestJoiningStoreWaitsForItsCluster allocates on a host that has not reached its peers yet.
func TestJoiningStoreWaitsForItsCluster(t *testing.T) {
	settings := map[string]func(*ipam.Config){
		"observer":  func(c *ipam.Config) { c.Bootstrap = ipam.Observer() },
		"consensus": consensus(3),
		"targets":   func(c *ipam.Config) { c.Targets = func() int { return 2 } },
	}
	for what, tweak := range settings {
		for _, peers := range []int{0, 1, 2} { // that have allocated addresses
			t.Run(fmt.Sprint(what, peers), func(t *testing.T) {
				inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
					h := &host{t: t}
					db := netip.MustParsePrefix("10.32.0.100/24")
					h.run(0, "10.32.0.0/24", func(a *ipam.Allocator) { require.NoError(t, a.Claim(t.Context(), "db", db)) })

					for i := range max(peers, 1) {
						w.start(2+i, consensus(max(peers, 1)))
					}
					for _, n := range w.sorted()[:peers] {
						for _, owner := range numbered("early", 20) {
							w.allocate(n, owner)
						}
					}

					w.bus.Partition([]peer.Name{name(1)}, []peer.Name{name(2), name(3)})
					w.stores[name(1)] = &h.store
					a := w.start(1, tweak)
					require.Equal(t, db, w.allocate(a, "db"))
					_, err := a.Allocate(w.within(time.Hour), "web", netip.Prefix{})
					require.ErrorIs(t, err, context.DeadlineExceeded)

					time.AfterFunc(time.Second, w.bus.Heal)
					w.allocate(a, "web")
					w.pass(time.Minute)
					w.requireOneRing()
					require.Equal(t, []netip.Prefix{db}, a.Lookup("db", netip.Prefix{}))
				})
			})
		}
	}
}

func TestStoresWithoutBusJoinEachOther(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		for i := 1; i <= 3; i++ {
			h := &host{t: t}
			db := netip.MustParsePrefix(fmt.Sprintf("10.32.0.%d/24", i))
			h.run(0, "10.32.0.0/24", func(a *ipam.Allocator) { require.NoError(t, a.Claim(t.Context(), "db", db)) })
			w.stores[name(i)] = &h.store
		}

		for i := 1; i <= 3; i++ {
			w.start(i, consensus(3))
		}
		for _, n := range w.sorted() {
			for _, owner := range numbered("web", 20) {
				w.allocate(n, owner)
			}
		}

		w.pass(time.Minute)
		w.requireOneRing()
	})
}
