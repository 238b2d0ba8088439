//go:build linux

package odp_test

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/odp"
)

// ClearFlow resets a flow's statistics. The flow keeps forwarding, and counts again from zero.
func TestIntegrationClearFlow(t *testing.T) {
	if !inKernel(t) {
		return
	}
	w := newWire(t, "odptest70")
	frame := udp4().build(t, nil)
	match := odp.Match{odp.Exact(odp.InPort(inPort)), odp.Exact(odp.TypeIPv4)}
	for _, ufid := range []odp.UFID{"", "0123456789abcdef"} {
		id := odp.Flow{UFID: ufid}
		if ufid == "" {
			id.Match = match
		}
		require.NoError(t, w.conn.FlushFlows(t.Context(), w.dp))
		require.ErrorIs(t, w.conn.ClearFlow(t.Context(), w.dp, id), os.ErrNotExist)
		require.NoError(t, w.conn.CreateFlow(t.Context(), w.dp, odp.Flow{UFID: ufid, Match: match, Actions: []odp.Action{odp.Output(outPort)}}))
		for range 2 {
			require.Equal(t, out(outPort, frame), w.through(t, inPort, frame))
			stats := only(t, w.conn, w.dp).Stats
			require.EqualValues(t, 1, stats.Packets)
			require.EqualValues(t, len(frame), stats.Bytes)
			require.NoError(t, w.conn.ClearFlow(t.Context(), w.dp, id))
			require.Zero(t, only(t, w.conn, w.dp).Stats)
		}
	}
}

func TestIntegrationSetMasksCache(t *testing.T) {
	if !inKernel(t) {
		return
	}
	c := openKernel(t)
	dp := newDatapath(t, c, odp.DatapathSpec{Name: "odptest71"})
	for _, entries := range []uint32{1024, 0, 64} {
		echoed, err := c.SetMasksCache(t.Context(), dp.Index, dp.Features, entries)
		require.NoError(t, err)
		stored, err := c.DatapathByIndex(t.Context(), dp.Index)
		require.NoError(t, err)
		for _, got := range []odp.Datapath{echoed, stored} {
			require.Equal(t, entries, got.MasksCache)
			require.Equal(t, dp.Features, got.Features)
		}
	}
	_, err := c.SetMasksCache(t.Context(), dp.Index, dp.Features, 100)
	require.ErrorIs(t, err, syscall.EINVAL, "the size must be a power of two")
}
