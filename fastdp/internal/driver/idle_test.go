package driver

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/odp"
)

// TestIdleFlowIsEvicted checks when an idle flow is removed. The driver judges flows by their packet
// counters, so the result must not depend on the kernel's time of last use.
func TestIdleFlowIsEvicted(t *testing.T) {
	const ancient, future = time.Millisecond, 1000 * 24 * time.Hour

	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep, c.Idle = time.Second, time.Minute })
		r.Miss("a", testbed.All, testbed.Here1)
		r.Miss("b", testbed.All, testbed.Here2)
		r.Settle()
		busy := translate.FlowKey{Kind: translate.KindSource, Port: r.Number("a"), MAC: testbed.Here1}
		idle := translate.FlowKey{Kind: translate.KindSource, Port: r.Number("b"), MAC: testbed.Here2}

		setLastUse := func(k translate.FlowKey, used time.Duration) {
			require.NoError(t, r.Kernel.SetLastUse(r.Index(), odp.Flow{UFID: k.UFID()}, used))
		}
		keepBusy := func(seconds int) {
			for range seconds {
				require.True(t, r.Kernel.Hit(r.Index(), busy.UFID(), 100))
				setLastUse(busy, ancient)
				time.Sleep(time.Second)
			}
			r.Settle()
		}

		setLastUse(idle, future)
		keepBusy(58)
		require.Contains(t, r.consistent(), idle)
		require.Zero(t, r.Status().Counts["flows_idle"])
		installed := len(r.consistent())

		keepBusy(4)
		require.Len(t, r.consistent(), 1)
		require.Contains(t, r.consistent(), busy)
		require.EqualValues(t, installed-1, r.Status().Counts["flows_idle"])

		r.Miss("b", testbed.All, testbed.Here2)
		r.Settle()
		require.Contains(t, r.consistent(), idle, "the next frame installs the flow again")
	})
}
