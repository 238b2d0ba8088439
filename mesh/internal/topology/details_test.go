package topology

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func FuzzDetails(f *testing.F) {
	full := Profile{
		Left: true, Timeout: time.Second, Meta: "a\x00\xff", Suspects: []Stamp{{1, 2, 3}},
		Channels: NewChannelFilter([]ChannelKey{KeyOf([]byte("news"))}),
		Addrs:    []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:1"), netip.MustParseAddrPort("[fd00::1]:0")},
	}
	encoded := full.Encode()
	require.Equal(f, full, encoded.Profile())
	for n := range len(encoded) {
		require.False(f, encoded[:n].Valid(), "truncated to %d bytes", n)
	}
	f.Add(string(encoded))
	f.Add(string(encoded) + "extension")
	f.Fuzz(func(t *testing.T, s string) {
		if d := Details(s); d.Valid() {
			require.Equal(t, d.Profile(), d.Profile().Encode().Profile())
		}
	})
}
