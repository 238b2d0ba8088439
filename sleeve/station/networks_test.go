package station

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/netmac"
)

func TestMemberOfRemovedNetworkAcceptsNoFrames(t *testing.T) {
	n := found(t, Config{Password: "secret", NamedNetwork: "shop"})
	frame := make([]byte, 60)
	copy(frame[6:], netmac.For(n.namedSubnet().Addr().Next()))
	require.True(t, n.accepts(frame))

	// Without its allocation, the station is like a member whose address was reclaimed.
	require.NoError(t, n.freeStored(t.Context()))
	require.NoError(t, n.networks.Remove(t.Context(), "shop"))
	require.False(t, n.accepts(frame))
}
