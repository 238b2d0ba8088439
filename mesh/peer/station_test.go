package peer_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// Peers of other releases recognize a station by its prefix, so the prefix must not change.
func TestStationName(t *testing.T) {
	host := peer.MustParse("02:01:0a:0b:0c:0d")
	require.False(t, host.IsStation())

	station := peer.StationName(host)
	require.Equal(t, "5e:57:0a:0b:0c:0d", station.String())
	require.True(t, station.IsStation())
}
