package ipam_test

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

type preferringAllocator interface {
	AllocatePreferred(context.Context, string, netip.Prefix, ipam.Preference) (netip.Prefix, error)
	FreeAll(context.Context, string) error
}

// choice returns the address that an allocator chooses, and frees it again.
func choice(t *testing.T, a preferringAllocator, p ipam.Preference) netip.Addr {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	got, err := a.AllocatePreferred(ctx, "probe", netip.Prefix{}, p)
	require.NoError(t, err)
	require.NoError(t, a.FreeAll(ctx, "probe"))
	return got.Addr()
}

// requirePreference checks an allocator whose first address is in use. foreign belongs to another peer.
func requirePreference(t *testing.T, a preferringAllocator, used, foreign netip.Addr) {
	second, third, fourth := used.Next(), used.Next().Next(), used.Next().Next().Next()
	require.Equal(t, fourth, choice(t, a, ipam.Preference{Want: fourth, Avoid: []netip.Addr{fourth}}))
	require.Equal(t, fourth, choice(t, a, ipam.Preference{Avoid: []netip.Addr{third, second, third}}))
	for _, ignored := range []netip.Addr{used, used.Prev(), foreign, {}, netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")} {
		require.Equal(t, second, choice(t, a, ipam.Preference{Want: ignored, Avoid: []netip.Addr{ignored}}), ignored)
	}
}

func TestPreference(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
		requirePreference(t, a, w.allocate(a, "x").Addr(), w.allocate(b, "x").Addr().Next())

		excluded := netip.MustParsePrefix("10.32.1.0/24")
		a.Exclude([]netip.Prefix{excluded})
		require.False(t, excluded.Contains(choice(t, a, ipam.Preference{Want: excluded.Addr().Next()})))
		w.requireOneRing()
	})
}

func TestBlockPreference(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := ipam.BlockConfig{Range: blockRange}
		_, list := blockCluster(t, c, c)
		requirePreference(t, list[0], allocate6(t, list[0], "x").Addr(), allocate6(t, list[1], "x").Addr().Next())
	})
}

// TestRotation avoids every address that a peer has allocated before.
func TestRotation(t *testing.T) {
	rotate := func(t *testing.T, n *node) (used []netip.Addr) {
		for {
			next := choice(t, n, ipam.Preference{Avoid: used})
			if slices.Contains(used, next) {
				require.Equal(t, used[0], next)
				return used
			}
			used = append(used, next)
		}
	}
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.allocate(w.start(1, seed(1, 2, 3, 4, 5, 6, 7, 8)), "x")
		n := w.start(2, seed(1, 2, 3, 4, 5, 6, 7, 8))
		require.Len(t, rotate(t, n), 32, "the other peer has no more than this peer")
	})
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.allocate(w.start(1, seed(1)), "x")
		n := w.start(2, seed(1))
		small := netip.MustParsePrefix("10.32.0.200/24")
		require.NoError(t, n.Claim(w.within(time.Minute), "y", small))
		require.NoError(t, n.FreeAll(t.Context(), "y"))
		avoid := ipam.Preference{Avoid: []netip.Addr{small.Addr()}}

		w.bus.Partition([]peer.Name{name(1)}, []peer.Name{name(2)})
		require.Equal(t, small.Addr(), choice(t, n, avoid), "no donor responds")
		w.bus.Heal()
		time.Sleep(5 * time.Minute)
		require.Greater(t, len(rotate(t, n)), 32, "the peer asks for a range before it repeats an address")
		w.requireOneRing()
	})
}
