package ipam

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExclusionsCountDuplicates(t *testing.T) {
	subnet, single := netip.MustParsePrefix("10.32.1.0/24"), netip.MustParsePrefix("10.32.1.7/32")
	var x exclusions
	largest := func() netip.Prefix {
		p, _ := x.containing(single.Addr(), 12)
		return p
	}

	x.add(single)
	x.add(subnet)
	x.add(single)
	require.Equal(t, subnet, largest())

	x.remove(subnet)
	x.remove(single)
	require.Equal(t, single, largest())

	x.remove(single)
	require.Zero(t, largest())
}
