package ipam_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

func manual(c *ipam.Config) { c.Bootstrap = ipam.Manual() }

func TestManualPeersWaitForFounder(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, manual)
		b := w.start(2, manual)

		// The votes of a and b would be a majority for this peer.
		voter := w.start(3, consensus(3))
		for _, n := range []*node{a, voter} {
			_, err := n.Allocate(w.within(time.Hour), "early", netip.Prefix{})
			require.ErrorIs(t, err, ipam.ErrNoRing)
		}

		waited := make(chan error, 1)
		go func() {
			_, err := a.Allocate(w.within(time.Minute), "waiting", netip.Prefix{})
			waited <- err
		}()
		w.pass(time.Second)
		require.NoError(t, b.Found(w.within(time.Second)))
		require.NoError(t, <-waited)

		require.NoError(t, a.Found(w.within(time.Second)), "a peer that has a ring keeps it")
		for _, n := range w.sorted() {
			w.allocate(n, "late")
			require.Equal(t, []peer.Name{b.name}, n.Status().Seeds)
		}

		w.pass(time.Hour)
		w.requireOneRing()
		w.requireNoDouble()
		require.Len(t, a.Status().Voters, 3)
	})
}

func TestFoundedRingIsStored(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		require.NoError(t, w.start(1, manual).Found(w.within(time.Second)))
		w.kill(name(1))

		require.Equal(t, "10.32.0.1/16", w.allocate(w.start(1, manual), "web").String())
	})
}

func TestFoundRefusals(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		observer := w.start(1, func(c *ipam.Config) { c.Bootstrap = ipam.Observer() })
		require.ErrorContains(t, observer.Found(w.within(time.Second)), "set Config.Bootstrap")

		stopped := w.start(2, manual)
		w.stop(stopped.name)
		require.ErrorIs(t, stopped.Found(w.within(time.Second)), ipam.ErrClosed)
	})
}

// TestFoundAfterRangeChange checks that the new ring waits for all users of the old ring, and keeps their addresses.
func TestFoundAfterRangeChange(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.busyCluster(3, consensus(3))
		w.universe = netip.MustParsePrefix("10.32.0.0/23")

		founder := w.restart(1, manual)
		w.restart(2, manual)
		w.pass(time.Minute)
		require.ErrorIs(t, founder.Found(w.within(time.Second)), ipam.ErrNotGiving)

		w.restart(3, manual)
		w.pass(time.Minute)
		require.NoError(t, founder.Found(w.within(time.Second)))
		for i := range 100 {
			_, err := founder.Allocate(w.within(5*time.Minute), fmt.Sprint("new", i), netip.Prefix{})
			require.NoError(t, err)
		}

		w.pass(5 * time.Minute)
		w.requireOneRing()
		w.requireNoDouble()
		require.Len(t, w.nodes[name(3)].Owners(), 5)
	})
}
