package ipam_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// In a tiny universe, the same address goes to one host after another, and each of them vanishes.
func TestReclaimsDoNotWearOut(t *testing.T) {
	losses := labtest.Size(t, 70, 130)
	inWorld(t, "10.32.0.0/29", gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
		tune := func(c *ipam.Config) { c.Bootstrap, c.ReclaimAfter = ipam.Seed(name(1), name(2), name(3)), time.Minute }
		first := w.start(1, tune)
		w.start(2, tune)
		w.start(3, tune)
		w.pass(time.Minute)
		reused := w.allocate(first, "job")
		require.NoError(t, first.FreeAll(w.within(time.Second), "job"))
		for i := range losses {
			n := w.start(100+i, tune)
			w.pass(time.Second)
			require.NoError(t, n.Claim(w.within(10*time.Second), "job", reused), "after %d lost hosts", i)
			w.pass(15 * time.Second)
			w.kill(n.name)
			w.pass(50 * time.Second)
			require.Empty(t, first.Status().ReclaimOff, "after %d lost hosts", i)
			w.pass(50 * time.Second)
		}
		w.requireOneRing()
	})
}
