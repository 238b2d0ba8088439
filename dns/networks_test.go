package dns

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
)

func newNetworkList() *networkList {
	return &networkList{byKey: map[string]listedNetwork{}, registries: map[string]bool{}}
}

func TestNetworkExpiresOnlyBesideRegistry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newNetworkList()
		named := func() bool {
			named, _ := l.contains(netip.MustParseAddr("fd00::1"))
			return named
		}

		l.update(gossip.MapEvent{Key: "network/a", Value: []byte(`{"subnet":"10.33.0.0/24","subnet6":"fd00::/64"}`)})
		l.update(gossip.MapEvent{Key: "network/a", Deleted: true})
		l.update(gossip.MapEvent{Key: "removed/a", Value: []byte("inferred")})
		time.Sleep(time.Hour)
		require.True(t, named(), "no registry could have written the network again")

		l.update(gossip.MapEvent{Key: "peer/b"})
		time.Sleep(rewriteTime - time.Second)
		require.True(t, named())
		time.Sleep(time.Second)
		require.False(t, named())

		l.update(gossip.MapEvent{Key: "peer/b", Deleted: true})
		require.False(t, named())
	})
}

func FuzzNetworkList(f *testing.F) {
	f.Add("network/a", []byte(`{"subnet":"10.33.0.0/24"}`))
	f.Add("removed/a", []byte("user"))
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		l := newNetworkList()
		l.update(gossip.MapEvent{Key: key, Value: value})
		l.update(gossip.MapEvent{Key: key, Deleted: true})
		require.LessOrEqual(t, len(l.byKey), 1)
		require.Empty(t, l.registries)
	})
}
