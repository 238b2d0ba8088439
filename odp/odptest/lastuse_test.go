package odptest_test

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

func TestLastUse(t *testing.T) {
	for _, id := range []odp.UFID{"", "0123456789abcdef"} {
		ctx, kernel := t.Context(), odptest.New()
		c, err := odp.Open(ctx, odp.Config{Dial: kernel.Dial})
		require.NoError(t, err)
		defer c.Close()
		dp, err := c.CreateDatapath(ctx, odp.DatapathSpec{Name: "dp0"})
		require.NoError(t, err)

		// The match leaves out the headers that it implies.
		flow := odp.Flow{UFID: id, Match: odp.Match{odp.Exact(odp.InPort(0)), odp.Exact(odp.TypeIPv4)}}
		require.ErrorIs(t, kernel.SetLastUse(dp.Index, flow, time.Hour), os.ErrNotExist)
		require.NoError(t, c.PutFlow(ctx, dp.Index, flow))
		stats := func() odp.FlowStats {
			got, err := c.GetFlow(ctx, dp.Index, flow)
			require.NoError(t, err)
			return got.Stats
		}
		require.Zero(t, stats())

		require.NoError(t, kernel.SetLastUse(dp.Index, flow, 1000*24*time.Hour+time.Microsecond))
		require.NoError(t, c.PutFlow(ctx, dp.Index, flow))
		require.Equal(t, odp.FlowStats{Used: 1000 * 24 * time.Hour}, stats(), "replacing a flow keeps its statistics")

		require.ErrorContains(t, kernel.SetLastUse(dp.Index, flow, -time.Second), "before boot")
		require.ErrorIs(t, kernel.SetLastUse(dp.Index+1, flow, time.Hour), os.ErrNotExist)

		before := odp.MonotonicTime().Truncate(time.Millisecond)
		_, err = kernel.Inject("dp0", newPath("10.0.0.1:1", "10.0.0.2:2").udp())
		require.NoError(t, err)
		require.GreaterOrEqual(t, stats().Used, before)
		require.LessOrEqual(t, stats().Used, odp.MonotonicTime())

		require.NoError(t, c.ClearFlow(ctx, dp.Index, flow))
		require.Zero(t, stats())
	}
}
