package ipam_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// A host is a program with a store and without other peers, which starts with changing settings.
type host struct {
	t     *testing.T
	store ipam.MemStore
}

func onHost(t *testing.T, f func(*testing.T, *host)) {
	synctest.Test(t, func(t *testing.T) { f(t, &host{t: t}) })
}

// config returns the settings of a run. The name 0 means that the run has no bus.
func (h *host) config(self peer.Name, universe string) ipam.Config {
	c := ipam.Config{Universe: netip.MustParsePrefix(universe), Store: &h.store}
	if self != 0 {
		c.Bus = gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: self})
	}
	return c
}

// run starts the allocator, calls f, and returns the addresses that the allocator has at the end.
func (h *host) run(self peer.Name, universe string, f func(*ipam.Allocator)) []ipam.Owned {
	h.t.Helper()
	a, err := ipam.New(h.config(self, universe))
	require.NoError(h.t, err)

	go a.Run(h.t.Context())
	defer a.Close()

	require.NoError(h.t, a.Prime(h.t.Context()))
	f(a)
	return a.Owners()
}

// allocate is a run that allocates an address for each owner.
func (h *host) allocate(self peer.Name, universe string, owners ...string) []ipam.Owned {
	h.t.Helper()
	return h.run(self, universe, func(a *ipam.Allocator) {
		for _, owner := range owners {
			_, err := a.Allocate(h.t.Context(), owner, netip.Prefix{})
			require.NoError(h.t, err)
		}
	})
}

func numbered(prefix string, n int) (owners []string) {
	for i := range n {
		owners = append(owners, fmt.Sprint(prefix, i))
	}
	return owners
}

func TestWrongStartKeepsTheAllocations(t *testing.T) {
	const universe = "10.9.0.0/24"
	for what, wrong := range map[string]struct {
		name     peer.Name
		universe string
	}{
		"name":           {2, universe},
		"separate range": {1, "10.90.0.0/24"},
		"smaller range":  {1, "10.9.0.0/28"},
		"larger range":   {1, "10.9.0.0/16"},
		"other family":   {1, "fd00::/64"},
		"name and range": {2, "10.90.0.0/24"},
	} {
		t.Run(what, func(t *testing.T) {
			onHost(t, func(t *testing.T, h *host) {
				before := h.allocate(1, universe, numbered("db", 40)...)
				for range 10 {
					h.allocate(wrong.name, wrong.universe)
				}

				require.Equal(t, before, h.allocate(1, universe))
				after := h.allocate(1, universe, "web")
				require.Equal(t, "10.9.0.41/24", after[len(after)-1].Addrs[0].String())
			})
		})
	}
}

func TestCloneAndOriginalTakeTurns(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		original := h.allocate(1, "10.9.0.0/24", "db")
		clone := h.allocate(2, "10.9.0.0/24", "web")
		require.Len(t, clone, 1, "a clone does not inherit addresses")

		require.Equal(t, original, h.allocate(1, "10.9.0.0/24"))
		require.Equal(t, clone, h.allocate(2, "10.9.0.0/24"))
	})
}

func TestRandomNamesDoNotDisplaceTheRealOne(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		before := h.allocate(1, "10.9.0.0/24", "db")

		var sizes []int
		for i := range 20 {
			h.allocate(name(i), "10.9.0.0/24", "db")
			saved, err := h.store.Load()
			require.NoError(t, err)
			sizes = append(sizes, len(saved.State))
		}

		require.Equal(t, sizes[10], sizes[19], "the store does not grow")
		require.Equal(t, before, h.allocate(1, "10.9.0.0/24"))
	})
}

func TestStartDoesNotDisplaceItsOwnAddresses(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		before := h.allocate(1, "10.9.0.0/23", "db")
		for _, universe := range []string{"10.9.1.0/24", "10.1.0.0/24", "10.2.0.0/24", "10.3.0.0/24"} {
			h.allocate(1, universe, "a", "b")
		}
		require.Equal(t, before, h.allocate(1, "10.9.0.0/24"))
	})
}

func TestStartWithoutBusDoesNotHideTheRealName(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		before := h.allocate(1, "10.9.0.0/24", "db")
		h.allocate(9, "10.9.0.0/24")
		h.allocate(0, "10.9.0.0/24", "web")
		require.Equal(t, before, h.allocate(1, "10.9.0.0/24"))
	})
}

func TestFreedAddressesDoNotReturn(t *testing.T) {
	for _, wrong := range []string{"10.90.0.0/24", "10.9.0.128/25"} {
		onHost(t, func(t *testing.T, h *host) {
			before := h.allocate(1, "10.9.0.0/24", "db", "web")
			h.run(1, wrong, func(a *ipam.Allocator) {
				require.NoError(t, a.FreeAll(t.Context(), "web"))
			})
			require.Equal(t, before[:1], h.allocate(1, "10.9.0.0/24"), wrong)
		})
	}
}

// TestWrongRangeOnAllHosts checks the mistake of a configuration tool, after which the cluster creates a ring.
func TestWrongRangeOnAllHosts(t *testing.T) {
	for _, wrong := range []string{"10.90.0.0/24", "10.32.0.0/26"} {
		inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
			restart := func(universe string) {
				for _, n := range w.sorted() {
					w.stop(n.name)
				}
				w.universe = netip.MustParsePrefix(universe)
				for i := 1; i <= 3; i++ {
					w.start(i, consensus(3))
				}
				w.pass(time.Minute)
			}

			restart("10.32.0.0/24")
			before := map[peer.Name]netip.Prefix{}
			for _, n := range w.sorted() {
				before[n.name] = w.allocate(n, "db")
			}

			restart(wrong)
			for _, n := range w.sorted() {
				require.NoError(t, n.Prime(w.within(time.Minute)))
			}

			restart("10.32.0.0/24")
			for _, n := range w.sorted() {
				for _, owner := range numbered("web", 70) {
					w.allocate(n, owner)
				}
			}
			for _, n := range w.sorted() {
				require.Equal(t, []netip.Prefix{before[n.name]}, n.Lookup("db", netip.Prefix{}), wrong)
			}

			w.pass(time.Minute)
			w.requireOneRing()
		})
	}
}

// TestRandomStartsLoseNoAddress compares a host with a model in which each name has one table of addresses.
func TestRandomStartsLoseNoAddress(t *testing.T) {
	universes := []string{"10.9.0.0/24", "10.9.0.0/25", "10.9.0.128/25", "10.90.0.0/24"}
	for seed := range uint64(50) {
		onHost(t, func(t *testing.T, h *host) {
			random := rand.New(rand.NewPCG(seed, 0))
			model := map[peer.Name]map[netip.Addr]string{1: {}, 2: {}}

			// The store keeps four sets, so five starts cannot displace any.
			for step := range 6 {
				self := peer.Name(1 + random.IntN(2))
				universe := universes[random.IntN(len(universes))]
				owner := fmt.Sprint("owner", step)

				got := map[netip.Addr]string{}
				for _, o := range h.allocate(self, universe, owner) {
					got[o.Addrs[0].Addr()] = o.Owner
					if o.Owner == owner {
						require.NotContains(t, model[self], o.Addrs[0].Addr(), "seed %d", seed)
						model[self][o.Addrs[0].Addr()] = owner
					}
				}

				for ip, owner := range model[self] {
					if netip.MustParsePrefix(universe).Contains(ip) {
						require.Equal(t, owner, got[ip], "seed %d, step %d", seed, step)
					}
				}
			}
		})
	}
}

func TestStoreThatCannotBeSetAsideStaysUnchanged(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		h.allocate(1, "10.0.0.0/8", "db")

		h.store.Fail(errors.New("disk full"))
		_, err := ipam.New(h.config(2, "10.0.0.0/8"))
		require.ErrorIs(t, err, ipam.ErrStore)
		h.store.Fail(nil)

		var many ipam.Change
		owner := strings.Repeat("x", 1024)
		for ip := netip.MustParseAddr("10.200.0.0"); len(many.Put) < 33000; ip = ip.Next() {
			many.Put = append(many.Put, ipam.Holding{Owner: owner, Addr: netip.PrefixFrom(ip, 8)})
		}
		require.NoError(t, h.store.Commit(many))
		before, _ := h.store.Load()

		for _, c := range []ipam.Config{h.config(2, "10.0.0.0/8"), h.config(1, "10.0.0.0/16")} {
			_, err = ipam.New(c)
			require.ErrorContains(t, err, "use the previous name and range")
		}

		after, _ := h.store.Load()
		require.Equal(t, before.State, after.State)
		require.Len(t, after.Holdings, len(before.Holdings))
	})
}

func TestWrongNameKeepsTheBlocks(t *testing.T) {
	store := new(ipam.MemStore)
	open := func(self peer.Name) *ipam.BlockAllocator {
		bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: self})
		a, err := ipam.NewBlockAllocator(ipam.BlockConfig{Bus: bus, Range: blockRange, Store: store})
		require.NoError(t, err)
		return a
	}

	first := open(1)
	for _, owner := range numbered("db", 50) {
		allocate6(t, first, owner)
	}
	require.Empty(t, open(2).Owners())
	web := allocate6(t, open(2), "web")

	// This is the format that release 0.9 reads after a rollback.
	saved, err := store.Load()
	require.NoError(t, err)
	require.Equal(t, peer.Name(2).AppendBytes(nil), saved.State)
	for _, h := range saved.Holdings {
		require.Equal(t, peer.Name(2), ipam.BlockOwner(h.Addr.Addr()))
		require.LessOrEqual(t, len(h.Owner), 1024)
	}

	require.Empty(t, open(3).Owners())
	require.Equal(t, first.Owners(), open(1).Owners())
	want := []ipam.Owned{{Owner: "web", Addrs: []netip.Prefix{web}}}
	require.Equal(t, want, open(2).Owners())

	// In a store that release 0.8 has used, a piece of the set-aside data may have been freed.
	require.NoError(t, store.Commit(ipam.Change{Delete: []netip.Addr{netip.MustParseAddr("100::2:1")}}))
	require.Equal(t, want, open(2).Owners())
}

func TestAllocatorsRefuseEachOthersStores(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		before := h.allocate(1, "fd00:1::/64", "db")

		_, err := ipam.NewBlockAllocator(ipam.BlockConfig{Bus: h.config(1, "fd00:1::/64").Bus, Range: blockRange, Store: &h.store})
		require.ErrorIs(t, err, ipam.ErrCorrupt)
		require.Equal(t, before, h.allocate(1, "fd00:1::/64"))
	})
}

// atOnce returns a context that ends as soon as simulated time passes.
func atOnce(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Nanosecond)
	t.Cleanup(cancel)
	return ctx
}
