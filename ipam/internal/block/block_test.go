package block

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// The expected prefix is the output of sha256sum for the text in docs/protocol/ipv6.md.
func TestUniqueLocal(t *testing.T) {
	got := UniqueLocal(netip.MustParsePrefix("10.32.0.0/12"), []peer.Name{0x020000000001, 0x020000000002})
	require.Equal(t, netip.MustParsePrefix("fd2c:c387:8dac::/48"), got)
}

func TestOf(t *testing.T) {
	const name = 0xfe_ff_ff_ff_ff_ff
	block := Of(netip.MustParsePrefix("fd00::/48"), name)
	require.Equal(t, "fd00::feff:ffff:ffff:0/112", block.String())
	require.Equal(t, peer.Name(name), Owner(block.Addr()))
}

func FuzzParseNotice(f *testing.F) {
	f.Add("02:00:00:00:00:01 fd00::/48")
	f.Add("02:00:00:00:00:01 10.0.0.0/8")
	f.Fuzz(func(t *testing.T, key string) {
		if n, ok := ParseNotice(key); ok {
			again, ok := ParseNotice(n.String())
			require.True(t, ok && again == n && Is6(n.Prefix.Addr()))
		}
	})
}
