package device_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
)

func TestPieces(t *testing.T) {
	var cuts []netip.Prefix
	for _, text := range []string{"0.0.0.0/0", "10.0.0.64/26", "10.0.0.96/27", "10.0.1.0/25", "::/0"} {
		cuts = append(cuts, netip.MustParsePrefix(text))
	}
	var got []string
	for piece, owner := range device.Pieces(netip.MustParsePrefix("10.0.0.0/24"), cuts) {
		got = append(got, piece.String()+" in "+owner.String())
	}
	require.Equal(t, []string{
		"10.0.0.0/26 in 10.0.0.0/24", "10.0.0.64/27 in 10.0.0.64/26", "10.0.0.96/27 in 10.0.0.96/27", "10.0.0.128/25 in 10.0.0.0/24",
	}, got)
}
