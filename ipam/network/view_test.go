package network

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func viewOf(subnets []netip.Prefix, memberships ...netip.Prefix) view {
	var entries []entry
	for i, p := range subnets {
		n := Network{ID: fmt.Sprintf("%012x", i), Name: fmt.Sprint("net", i), Subnet: p.Masked()}
		n.Subnet6 = netip.MustParsePrefix(fmt.Sprintf("fd00:%x::/64", i))
		entries = append(entries, entry{Network: n})
	}
	return view{registry: snapshotRegistry(newNetworkTable(entries), newServiceTable(nil)), memberships: memberships}
}

func TestViewDecidesRunsLikeSingleAddresses(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	addr4 := func() netip.Addr { return netip.AddrFrom4([4]byte{10, 32, byte(r.IntN(4)), byte(r.IntN(256))}) }
	addr6 := func() netip.Addr { return netip.MustParseAddr(fmt.Sprintf("fd00:%x::%x", r.IntN(5), r.IntN(256))) }
	subnet := func() netip.Prefix { return netip.PrefixFrom(addr4(), 22+r.IntN(8)) }

	for range 200 {
		memberships := []netip.Prefix{{}, subnet(), subnet(), netip.PrefixFrom(addr6(), 60+r.IntN(68))}
		v := viewOf([]netip.Prefix{subnet(), subnet(), subnet()}[r.IntN(4):], memberships[r.IntN(4):]...)

		var addrs []netip.Addr
		for range 50 {
			addrs = append(addrs, addr4(), addr4(), addr6(), addr6().WithZone("eth0"))
		}
		slices.SortFunc(addrs, netip.Addr.Compare)

		table := v.registry.networkTable()
		want := slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool { return !v.sees(table, a) })
		require.Equal(t, want, v.onlySeen(addrs))
	}
}

func TestViewDecidesOncePerSubnet(t *testing.T) {
	v := viewOf([]netip.Prefix{netip.MustParsePrefix("10.40.0.0/24")}, netip.MustParsePrefix("10.32.0.1/12"))
	run := v.uniformSubnet(v.registry.networkTable(), netip.MustParseAddr("10.32.7.1"))
	require.Equal(t, netip.MustParsePrefix("10.32.7.0/24"), run.Masked())
}
