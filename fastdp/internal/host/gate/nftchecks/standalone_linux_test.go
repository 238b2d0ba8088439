package nftchecks

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/nft"
)

func TestGuardFollowsChanges(t *testing.T) {
	port := checks.Port{Name: "port", Spoof: true, MAC: ownMAC, Addrs: []netip.Addr{netip.MustParseAddr(own6)}}
	r := newRig(t, "standalone", []checks.Port{port})
	advertises := func(target string) bool {
		return r.send(t, port.Name, ether(ownMAC, groupMAC, ip6(local, "ff02::1", 255, icmp, message(136, target))))[uplink]
	}
	g := New(Config{Table: "test", NetNS: r.netns, Guards: Guards{Spoof: true}})
	require.NoError(t, g.Reset([]checks.Port{port}))
	require.True(t, advertises(own6))
	require.False(t, advertises(other6))

	port.Addrs = []netip.Addr{netip.MustParseAddr(other6)}
	require.NoError(t, errors.Join(g.Set(port), g.Check()))
	require.False(t, advertises(own6))
	require.True(t, advertises(other6))

	require.NoError(t, g.Delete(port.Name))
	require.True(t, advertises(own6))
	require.NoError(t, errors.Join(g.Remove(), g.Remove()))
	require.Error(t, g.Check())
}

// TestWithoutBridgeFamily uses a family that no kernel has in place of the bridge family.
func TestWithoutBridgeFamily(t *testing.T) {
	netns := newRig(t, "unsupported", nil).netns
	g := New(Config{Table: "test", NetNS: netns, Guards: Guards{Spoof: true}})
	g.table = nft.NewTable(99, "test", netns)
	require.ErrorIs(t, g.Reset(nil), errors.ErrUnsupported)
	require.NoError(t, g.Remove())
}
