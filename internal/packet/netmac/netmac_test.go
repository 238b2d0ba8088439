package netmac

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

var all, shop = netip.MustParsePrefix("10.32.0.0/12"), netip.MustParsePrefix("10.39.255.0/24")

func broadcast(source []byte, rest ...byte) []byte {
	return slices.Concat([]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, source, rest)
}

func TestAdmits(t *testing.T) {
	query := append([]byte{8, 0, 0x46, 0xc0, 0, 36, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 224, 0, 0, 1, 0x94, 4, 0, 0, 0x11}, make([]byte, 11)...)
	report := slices.Clone(query)
	report[26] = 0x22
	for name, tc := range map[string]struct {
		frame          []byte
		member, others bool
	}{
		"member":            {broadcast(For(netip.MustParseAddr("10.39.255.7")), 0x88, 0xb6), true, false},
		"other network":     {broadcast(For(netip.MustParseAddr("10.39.254.7")), 8, 6), false, false},
		"outside the range": {broadcast(For(netip.MustParseAddr("10.48.0.1")), 8, 0), false, true},
		"default network":   {broadcast([]byte{2, 0x42, 10, 39, 255, 7}, 8, 0), false, true},
		"query":             {broadcast([]byte{0x42, 0, 0, 0, 0, 1}, query...), true, true},
		"report":            {broadcast([]byte{0x42, 0, 0, 0, 0, 1}, report...), false, true},
	} {
		require.Equal(t, tc.member, Admits(tc.frame, all, shop), name)
		require.Equal(t, tc.others, Admits(tc.frame, all, netip.Prefix{}), name)
	}
}

func TestNoWorkloadGetsAGatewaysAddress(t *testing.T) {
	addrs := []netip.Prefix{netip.MustParsePrefix("10.39.255.7/24")}

	for _, subnet := range []netip.Prefix{{}, shop} {
		_, err := Choose(all, netip.Prefix{}, addrs, Gateway(subnet))
		require.ErrorContains(t, err, "reserved")

		mac, err := Choose(all, shop, addrs, Gateway(subnet))
		require.NoError(t, err)
		require.Equal(t, For(addrs[0].Addr()), mac)
	}
}

func FuzzAdmits(f *testing.F) {
	f.Add(broadcast([]byte{2, 0x77, 10, 39, 255, 7}, 0x86, 0xdd, 0x60))
	f.Fuzz(func(t *testing.T, frame []byte) {
		if len(frame) >= 14 && !isQuery(frame) {
			require.False(t, Admits(frame, all, shop) && Admits(frame, all, netip.Prefix{}))
		}
	})
}
