package kubernetes

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPodRangeProblems(t *testing.T) {
	for _, test := range []struct{ podCIDR, range4, range6, says string }{
		{"10.32.1.0/24", "10.32.0.0/12", "", ""},
		{"10.32.0.0/12", "10.32.0.0/12", "", ""},
		{"fd00:32:0:1::/64", "10.32.0.0/12", "fd00:32::/56", ""},
		{"10.244.0.0/24", "10.32.0.0/12", "fd00:32::/56", "10.244.0.0/24 is outside the pod range 10.32.0.0/12 (IPALLOC_RANGE)"},
		{"10.32.0.0/24", "10.32.0.0/25", "", "is outside"},
		{"fd00:10::/64", "10.32.0.0/12", "fd00:32::/56", "fd00:10::/64 is outside the pod range fd00:32::/56"},
		{"fd00:10::/64", "10.32.0.0/12", "", "has no IPv6 range"},
		{"10.244.0.0/24", "", "fd00:32::/56", "has no IPv4 range"},
	} {
		range4, _ := netip.ParsePrefix(test.range4) // it may be empty
		range6, _ := netip.ParsePrefix(test.range6)

		list := podRangeProblems([]netip.Prefix{netip.MustParsePrefix(test.podCIDR)}, range4, range6)
		if test.says == "" {
			require.Empty(t, list, test)
			continue
		}
		require.Len(t, list, 1, test)
		require.Contains(t, list[0].Text, test.says)
		require.True(t, list[0].Warning, "the range may be deliberate")
	}
}
