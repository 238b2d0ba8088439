package firewall

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/netmac"
)

// rulesPassed counts the rules that a flow passes in a tree of source checks.
func rulesPassed(chains []chain, name string, f flow) int {
	rules := chains[slices.IndexFunc(chains, func(c chain) bool { return c.name == name })].rules
	i := slices.IndexFunc(rules, func(r rule) bool { return r.matches(f) })
	switch {
	case i < 0:
		return len(rules)
	case rules[i].verdict == goTo:
		return i + 1 + rulesPassed(chains, rules[i].chain, f)
	}
	return i + 1
}

func TestSourceChecksOfManyNetworks(t *testing.T) {
	for _, count := range []int{1, 9, 100, 1000} {
		random := rand.New(rand.NewPCG(1, uint64(count)))
		var f Rules
		for _, n := range random.Perm(2 * count)[:count] {
			v4 := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32 + byte(n>>8), byte(n), 1}), 24+random.IntN(5))
			v6 := netip.PrefixFrom(netip.AddrFrom16([16]byte{0xfd, 6: byte(n >> 8), 7: byte(n), 15: 1}), 64)
			_, iface := netmac.HostNames(v4)
			f.Networks = append(f.Networks, Network{Interface: iface, Addresses: []netip.Prefix{v4, v6}})
		}
		checks := table{chains: f.sourceChecks("sources")}
		expect := func(want verdict, in string, from netip.Addr) {
			t.Helper()
			packet := flow{in: in, from: from}
			require.Equal(t, want, checks.run("sources", packet), "%d networks, from %s on %s", count, from, in)
			require.LessOrEqual(t, rulesPassed(checks.chains, "sources", packet), 50)
		}
		for i, n := range f.Networks {
			for _, own := range n.Addresses {
				member := own.Addr().Next()
				expect(goBack, n.Interface, member)
				expect(goBack, "lo", member)
				expect(drop, "eth0", member)
				if i > 0 {
					expect(drop, f.Networks[i-1].Interface, member)
				}
			}
			gap := n.Addresses[0].Addr().As4()
			gap[3] = 255
			for _, outside := range []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1"), netip.AddrFrom4(gap)} {
				if !n.Addresses[0].Contains(outside) {
					expect(goBack, "eth0", outside)
					expect(drop, n.Interface, outside)
				}
			}
			expect(goBack, n.Interface, netip.MustParseAddr("fe80::1"))
		}
	}
}
