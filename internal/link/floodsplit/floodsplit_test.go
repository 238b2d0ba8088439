package floodsplit

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	group = overlay.MAC{0x01, 0x00, 0x5e, 1, 2, 3}
)

func TestHops(t *testing.T) {
	hops := NewHops(0xfe0102030405, 7)
	require.Equal(t, NewHops(7, 0xfe0102030405), hops)
	require.Equal(t, []peer.Name{7, 0xfe0102030405}, slices.Collect(hops.All()))
	require.Equal(t, []peer.Name{7}, slices.Collect(hops[:len(hops)-1].All()))
}

func TestClaimWaitsForPortToDrain(t *testing.T) {
	var table Table
	require.True(t, table.Claim(group, NewHops(1), start))
	require.False(t, table.Expire(start.Add(time.Hour)), "the hops are current")

	require.False(t, table.Claim(group, NewHops(2), start))
	require.False(t, table.Claim(group, NewHops(3), start.Add(DrainTime/2)))
	require.False(t, table.Expire(start.Add(DrainTime-1)))
	hops, _ := table.Lookup(group)
	require.Equal(t, NewHops(1), hops)

	require.True(t, table.Expire(start.Add(DrainTime)))
	require.True(t, table.Claim(group, NewHops(3), start.Add(DrainTime)))
}

func TestClaimOfFormerHopsSucceedsAtOnce(t *testing.T) {
	var table Table
	require.True(t, table.Claim(group, NewHops(1), start))
	require.False(t, table.Claim(group, NewHops(2), start))
	require.True(t, table.Claim(group, NewHops(1), start))
	require.False(t, table.Expire(start.Add(DrainTime)), "flows use the record again")
}

func TestRecordsAreBounded(t *testing.T) {
	var table Table
	hops := NewHops(1)
	for i := range 2 * maxRecords {
		require.True(t, table.Claim(overlay.MAC{0x02, 0, 0, 0, byte(i >> 8), byte(i)}, hops, start))
		require.True(t, table.Claim(overlay.MAC{0x33, 0x33, 0xff, 0, byte(i >> 8), byte(i)}, hops, start))
	}
	for i := range maxRecords - 1 {
		require.True(t, table.Claim(overlay.MAC{0x03, 0, 0, 0, byte(i >> 8), byte(i)}, hops, start))
	}
	require.False(t, table.Claim(group, hops, start))

	table.Prune(func(overlay.MAC) bool { return false })
	require.True(t, table.Claim(group, hops, start))
	_, kept := table.Lookup(broadcast)
	require.True(t, kept)
}
