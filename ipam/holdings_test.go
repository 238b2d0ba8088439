package ipam_test

import (
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// requireHoldings compares the holdings in each subnet around an address with the full list of owners.
func requireHoldings(t *testing.T, holdings func(netip.Prefix) []ipam.Holding, owners []ipam.Owned, around netip.Addr) {
	for bits := range around.BitLen() + 1 {
		subnet := netip.PrefixFrom(around, bits)

		var want []ipam.Holding
		for _, o := range owners {
			for _, p := range o.Addrs {
				if subnet.Contains(p.Addr()) {
					want = append(want, ipam.Holding{Owner: o.Owner, Addr: p})
				}
			}
		}
		slices.SortFunc(want, func(a, b ipam.Holding) int { return a.Addr.Addr().Compare(b.Addr.Addr()) })

		require.Equal(t, want, holdings(subnet), subnet)
	}
	require.Empty(t, holdings(netip.Prefix{}))
}

func TestHoldings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v4 := crowded["ipv4"](t, new(ipam.MemStore), 100).(*ipam.Allocator)
		requireHoldings(t, v4.Inspect().Holdings, v4.Owners(), v4.Owners()[30].Addrs[0].Addr())
		require.Empty(t, v4.Inspect().Holdings(blockRange))

		v6 := crowded["ipv6"](t, new(ipam.MemStore), 100).(*ipam.BlockAllocator)
		for _, p := range v6.Owners()[30].Addrs {
			requireHoldings(t, v6.Holdings, v6.Owners(), p.Addr())
		}
		require.Empty(t, v6.Holdings(netip.MustParsePrefix("0.0.0.0/0")))
	})
}

func TestCostOfBlockStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, list := blockCluster(t, ipam.BlockConfig{Range: blockRange})
		a := list[0]

		var memory []uint64
		for _, n := range []int{10, 1000} {
			for i := range n {
				allocate6(t, a, fmt.Sprint(i))
			}
			time.Sleep(time.Minute)

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range 100 {
				require.Equal(t, n, a.Status().Active)
			}
			runtime.ReadMemStats(&after)
			memory = append(memory, after.TotalAlloc-before.TotalAlloc)
		}
		require.Less(t, memory[1], 2*memory[0])
	})
}

func TestBlockStatusFindsUnusualAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := ipam.BlockConfig{Range: blockRange}
		bus, list := blockCluster(t, c, c)
		a, b := list[0], list[1]

		// Both addresses lie in blocks of the first peer, below and above the range.
		outdated := []ipam.Holding{
			{Owner: "above", Addr: netip.MustParsePrefix("fd00:9::1:1/64")},
			{Owner: "below", Addr: netip.MustParsePrefix("fc00::1:1/64")},
		}
		for _, h := range outdated {
			require.NoError(t, a.Claim(t.Context(), h.Owner, h.Addr))
		}

		web := allocate6(t, a, "web")
		bus.Partition([]peer.Name{1}, []peer.Name{2})
		time.Sleep(time.Minute)
		require.NoError(t, b.Claim(t.Context(), "copy", web))
		bus.Heal()
		time.Sleep(time.Minute)

		require.Equal(t, outdated, a.Status().Outdated)
		require.Equal(t, []ipam.BlockDuplicate{{Holding: ipam.Holding{Owner: "web", Addr: web}, Peer: 2}}, a.Status().Duplicates)
		require.Equal(t, []ipam.BlockDuplicate{{Holding: ipam.Holding{Owner: "copy", Addr: web}, Peer: 1}}, b.Status().Duplicates)
	})
}
