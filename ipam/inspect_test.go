package ipam_test

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

func TestInspectAnAllocatorWithoutAStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const self = peer.Name(1)
		universe := netip.MustParsePrefix("10.32.0.0/24")
		a, err := ipam.New(ipam.Config{Bus: gossip.SoloBus(self), Universe: universe, Store: ipam.NoStore()})
		require.NoError(t, err)
		defer a.Close()

		inspector := a.Inspect()
		require.Equal(t, universe, inspector.Universe())
		require.False(t, inspector.Durable())
		require.False(t, inspector.HasRing())

		go func() { _ = a.Run(t.Context()) }()
		require.NoError(t, a.Prime(t.Context()))
		require.True(t, inspector.HasRing())

		ring := inspector.Ring()
		require.True(t, ring.Confirmed)
		require.Len(t, ring.Ranges, 1)
		require.Equal(t, self, ring.Ranges[0].Peer)
		require.Equal(t, universe.Addr(), ring.Ranges[0].Start)
		require.EqualValues(t, 256, ring.Ranges[0].Size)
	})
}
