package index

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPrefixesMatchALinearSearch(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	draw := func() netip.Prefix {
		a, b := byte(random.IntN(256)), byte(random.IntN(256))
		if random.IntN(2) == 0 {
			return netip.PrefixFrom(netip.AddrFrom16([16]byte{0xfd, 0, 0, 0, 0, 0, a, b}), 54+random.IntN(11))
		}
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, a, b}), 22+random.IntN(11))
	}

	var x Prefixes
	require.Empty(t, x.Containing(draw()))

	table := []netip.Prefix{{}}
	for range 200 {
		table = append(table, draw())
	}
	for i, p := range table {
		x.Add(p, i)
	}

	var hits int
	for range 1000 {
		addrs := []netip.Prefix{draw(), draw(), {}}
		var want []int
		for i, p := range table {
			if slices.ContainsFunc(addrs, func(a netip.Prefix) bool { return p.Contains(a.Addr()) }) {
				want = append(want, i)
			}
		}
		require.Equal(t, want, x.Containing(addrs...), addrs)
		hits += len(want)
	}
	require.Greater(t, hits, 100)
}
