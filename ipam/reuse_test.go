package ipam_test

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

const reuseAfter = time.Hour

// reusing configures a peer with ReuseAfter, and with a ring that the first peer owns.
func reusing(c *ipam.Config) {
	seed(1)(c)
	c.ReuseAfter = reuseAfter
	c.NoSpares = true
}

// A reusePool is either kind of allocator.
type reusePool interface {
	preferringAllocator
	Claim(context.Context, string, netip.Prefix) error
}

// forBothAllocators runs f for each kind of allocator. Each call of boot ends the previous run as a
// power cut would, and starts a new run with the same store.
func forBothAllocators(t *testing.T, f func(t *testing.T, boot func(time.Duration) reusePool)) {
	t.Run("ring", func(t *testing.T) {
		inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
			f(t, func(delay time.Duration) reusePool {
				if w.nodes[name(1)] != nil {
					w.kill(name(1))
				}
				return w.start(1, func(c *ipam.Config) {
					seed(1)(c)
					c.ReuseAfter = delay
				})
			})
		})
	})

	t.Run("block", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			store := new(ipam.MemStore)
			f(t, func(delay time.Duration) reusePool {
				a, err := newReusingBlocks(1, store, delay)
				require.NoError(t, err)
				return a
			})
		})
	})
}

func newReusingBlocks(self int, store ipam.Store, delay time.Duration) (*ipam.BlockAllocator, error) {
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: name(self)})
	return ipam.NewBlockAllocator(ipam.BlockConfig{Bus: bus, Range: blockRange, Store: store, ReuseAfter: delay})
}

// useAndFree allocates an address, and frees it again.
func useAndFree(t *testing.T, a preferringAllocator) netip.Addr {
	t.Helper()
	return choice(t, a, ipam.Preference{})
}

// fill allocates n addresses, for the owners "0", "1" and so on.
func fill(w *world, at *node, n int) (list []netip.Addr) {
	for i := range n {
		list = append(list, w.allocate(at, fmt.Sprint(i)).Addr())
	}
	return list
}

func TestFreedAddressIsReusedByDefault(t *testing.T) {
	forBothAllocators(t, func(t *testing.T, boot func(time.Duration) reusePool) {
		a := boot(0)
		require.Equal(t, useAndFree(t, a), useAndFree(t, a))
	})
}

func TestReuseAfter(t *testing.T) {
	forBothAllocators(t, func(t *testing.T, boot func(time.Duration) reusePool) {
		a := boot(reuseAfter)
		time.Sleep(4 * time.Second) // between two ticks
		first := useAndFree(t, a)
		require.Equal(t, first.Next(), useAndFree(t, a))

		time.Sleep(reuseAfter - time.Second)
		require.Equal(t, first.Next().Next(), useAndFree(t, a))

		time.Sleep(11 * time.Second)
		require.Equal(t, first, useAndFree(t, a))
	})
}

func TestReuseAfterYieldsToWantAndClaim(t *testing.T) {
	forBothAllocators(t, func(t *testing.T, boot func(time.Duration) reusePool) {
		a := boot(reuseAfter)
		first := useAndFree(t, a)

		// Freeing the address again starts a new delay.
		time.Sleep(reuseAfter / 2)
		require.Equal(t, first, choice(t, a, ipam.Preference{Want: first}))
		time.Sleep(reuseAfter * 3 / 4)
		require.NotEqual(t, first, useAndFree(t, a))

		require.NoError(t, a.Claim(t.Context(), "claimant", netip.PrefixFrom(first, 16)))
	})
}

func TestReuseAfterSurvivesRestarts(t *testing.T) {
	forBothAllocators(t, func(t *testing.T, boot func(time.Duration) reusePool) {
		first := useAndFree(t, boot(reuseAfter))
		require.Equal(t, first.Next(), useAndFree(t, boot(reuseAfter)))

		a := boot(reuseAfter)
		require.Equal(t, first.Next().Next(), useAndFree(t, a))
		time.Sleep(reuseAfter + 10*time.Second)
		require.Equal(t, first, useAndFree(t, a))

		require.Equal(t, first, useAndFree(t, boot(0)), "the setting was removed")
		require.Equal(t, first, useAndFree(t, boot(reuseAfter)), "the stored list was dropped")
	})
}

func TestReuseAfterRemembersALimitedNumber(t *testing.T) {
	forBothAllocators(t, func(t *testing.T, boot func(time.Duration) reusePool) {
		a := boot(reuseAfter)
		first := useAndFree(t, a)

		last := first
		for range 4096 {
			last = last.Next()
			require.NoError(t, a.Claim(t.Context(), "many", netip.PrefixFrom(last, 16)))
		}
		require.NoError(t, a.FreeAll(t.Context(), "many"))

		// Each address that is freed now displaces the oldest entry.
		a = boot(reuseAfter)
		require.Equal(t, first, useAndFree(t, a))
		require.Equal(t, first.Next(), useAndFree(t, a))
		require.Equal(t, last.Next(), choice(t, a, ipam.Preference{Avoid: []netip.Addr{first.Next().Next()}}))
	})
}

func TestReuseAfterInAFullPool(t *testing.T) {
	inWorld(t, "10.32.0.0/29", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, reusing)
		list := fill(w, a, 6)
		for _, owner := range []string{"4", "1", "3"} {
			require.NoError(t, a.FreeAll(t.Context(), owner))
		}

		began := time.Now()
		require.Equal(t, list[4], choice(t, a, ipam.Preference{FailIfFull: true}), "the oldest comes first")
		require.Equal(t, list[3], choice(t, a, ipam.Preference{Avoid: list[1:2]}), "the caller's list comes last")
		require.Equal(t, list[1], useAndFree(t, a))
		require.Zero(t, time.Since(began))
	})
}

func TestReuseAfterAsksForSpaceFirst(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.allocate(w.start(1, reusing), "x")
		b := w.start(2, reusing)
		claimed := netip.MustParsePrefix("10.32.0.200/24")
		require.NoError(t, b.Claim(w.within(time.Minute), "y", claimed))
		require.NoError(t, b.FreeAll(t.Context(), "y"))

		require.NotEqual(t, claimed.Addr(), useAndFree(t, b))
	})
}

func TestReuseAfterDonatesOtherAddressesFirst(t *testing.T) {
	inWorld(t, "10.32.0.0/27", gossiptest.Config{}, func(t *testing.T, w *world) {
		// The freed addresses form the largest free range, which a donor would normally divide.
		a := w.start(1, reusing)
		list := fill(w, a, 27)
		freed := list[:26]
		for i := range freed {
			require.NoError(t, a.FreeAll(t.Context(), fmt.Sprint(i)))
		}

		b := w.start(2, reusing)
		got := fill(w, b, 29)
		for _, ip := range got[:3] {
			require.NotContains(t, freed, ip)
		}
		require.ElementsMatch(t, freed, got[3:], "no address is out of reach")
		w.requireOneRing()
	})
}

// ownedAddrs returns all addresses in the ranges of a peer.
func ownedAddrs(n *node) (list []netip.Addr) {
	for _, e := range n.Status().Entries {
		if e.Peer != n.name {
			continue
		}

		ip := netip.MustParseAddr(e.Token)
		for range e.Size {
			list = append(list, ip)
			ip = ip.Next()
		}
	}
	return list
}

func TestLeafKeepsDelayedAddresses(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.leaves[1] = true
		leaf := w.start(1, reusing)
		freed := choice(t, leaf, ipam.Preference{Want: netip.MustParseAddr("10.32.0.100")})
		w.allocate(leaf, "x")

		for _, i := range []int{2, 3} {
			w.allocate(w.start(i, seed(1)), "x")
		}
		w.pass(reuseAfter / 2)
		require.Less(t, len(ownedAddrs(leaf)), 64, "the leaf gives back its surplus")
		require.Contains(t, ownedAddrs(leaf), freed)
	})
}

func TestReuseAfterAndBalancing(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, reusing)
		b, c := w.start(2, reusing), w.start(3, reusing)
		w.allocate(a, "x")
		w.allocate(b, "x")
		w.allocate(c, "x")

		// The peer with the largest share frees one in 256 of its addresses.
		owned := func(n *node) []netip.Addr {
			return slices.DeleteFunc(ownedAddrs(n), func(ip netip.Addr) bool { return ip.As4()[3] != 100 })
		}
		largest := a
		for _, n := range []*node{b, c} {
			if len(owned(n)) > len(owned(largest)) {
				largest = n
			}
		}
		freed := owned(largest)
		for _, ip := range freed {
			require.Equal(t, ip, choice(t, largest, ipam.Preference{Want: ip}))
		}

		w.pass(reuseAfter - time.Minute)
		require.Subset(t, owned(largest), freed)
		w.pass(reuseAfter)
		require.Less(t, len(owned(largest)), len(freed), "the peers balance their shares after the delay")
	})
}

// The list of freed addresses shares its place in the store with the addresses of other peer names.
func TestBlockReuseAfterKeepsSetAsideAddresses(t *testing.T) {
	store := new(ipam.MemStore)
	boot := func(self int) *ipam.BlockAllocator {
		a, err := newReusingBlocks(self, store, reuseAfter)
		require.NoError(t, err)
		return a
	}

	kept := allocate6(t, boot(1), "kept")
	useAndFree(t, boot(2))
	require.Empty(t, boot(2).Owners())
	require.Equal(t, []ipam.Owned{{Owner: "kept", Addrs: []netip.Prefix{kept}}}, boot(1).Owners())
}

func TestBlockReuseAfterWithAFailingStore(t *testing.T) {
	store := new(ipam.MemStore)
	a, err := newReusingBlocks(1, store, reuseAfter)
	require.NoError(t, err)
	first := allocate6(t, a, "x")

	store.Fail(context.Canceled)
	require.ErrorIs(t, a.FreeAll(t.Context(), "x"), ipam.ErrStore)
	store.Fail(nil)
	require.NoError(t, a.FreeAll(t.Context(), "x"))

	a, err = newReusingBlocks(1, store, reuseAfter)
	require.NoError(t, err)
	require.NotEqual(t, first, allocate6(t, a, "y"))
}

func TestNegativeReuseAfter(t *testing.T) {
	_, err := ipam.New(ipam.Config{Universe: netip.MustParsePrefix("10.32.0.0/24"), ReuseAfter: -1})
	require.ErrorContains(t, err, "Config.ReuseAfter is negative")
	_, err = newReusingBlocks(1, new(ipam.MemStore), -1)
	require.ErrorContains(t, err, "BlockConfig.ReuseAfter is negative")
}
