package ipam_test

import (
	"net/netip"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// The only donor misses a request during its restart, and no later call asks it again.
func TestExhaustionEndsWhenDonorReturns(t *testing.T) {
	inWorld(t, "10.32.0.0/28", gossiptest.Config{}, func(t *testing.T, w *world) {
		config := func(c *ipam.Config) {
			seed(1, 2)(c)
			c.NoSpares = true
		}
		a, donor := w.start(1, config), w.start(2, config)
		for n := range 7 {
			w.allocate(a, strconv.Itoa(n))
		}
		w.pass(time.Minute)

		w.kill(donor.name)
		_, err := a.Allocate(w.within(7*time.Second), "late", netip.Prefix{})
		require.ErrorIs(t, err, ipam.ErrExhausted)
		require.Len(t, a.Status().Exhausted, 1)

		w.start(2, config)
		w.pass(40 * time.Second)
		require.Empty(t, a.Status().Exhausted)
	})
}
