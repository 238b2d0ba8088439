package overlay_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

func TestMACText(t *testing.T) {
	for _, s := range []string{"", "52:54", "52:54:00:00:00:11:22:33", "zz:54:00:00:00:11"} {
		_, err := overlay.ParseMAC(s)
		require.Error(t, err, "%q", s)
	}

	station, group := overlay.MAC{0x52, 0x54, 0, 0, 0, 0x11}, overlay.MAC{1, 0, 0x5e, 0, 0, 1}
	require.Equal(t, "52:54:00:00:00:11", station.String())
	text, err := station.MarshalText()
	require.NoError(t, err)
	require.Equal(t, "52:54:00:00:00:11", string(text))
	require.True(t, group.IsGroup())
	require.False(t, station.IsGroup())
}
