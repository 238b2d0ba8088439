package ipam_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

const smallRange, largeRange = "10.32.0.0/24", "10.32.0.0/23"

func hostIsReplaceable(c *ipam.Config) {
	c.Replaceable = func(owner string) bool { return owner == "host" }
}

// startAlone starts a peer that creates a ring of its own, and then connects it to the other peers.
func (w *world) startAlone(i int, universe, owner string) *node {
	var others []peer.Name
	for _, n := range w.sorted() {
		others = append(others, n.name)
	}
	w.bus.Partition(others, []peer.Name{name(i)})
	n := w.start(i, over(universe, hostIsReplaceable))
	w.allocate(n, owner)
	w.bus.Heal()
	w.pass(time.Second)
	return n
}

func TestWaitingPeerIgnoresRingOfNewPeer(t *testing.T) {
	for _, owner := range []string{"host", "workload"} {
		inWorld(t, smallRange, gossiptest.Config{}, func(t *testing.T, w *world) {
			w.busyCluster(2, consensus(2))
			before := w.nodes[name(2)].Owners()
			waiting := w.restart(2, over(largeRange, consensus(2)))
			newcomer := w.startAlone(4, largeRange, owner)
			w.requireWaits(waiting, smallRange, largeRange)
			if owner == "host" {
				w.requireWaits(newcomer, smallRange, largeRange)
			}
			undone := w.restart(2, consensus(2))
			require.Equal(t, before, undone.Owners())
			require.NotEmpty(t, undone.Status().Entries, "the ring comes from the store")
		})
	}
}

// TestNewPeerGivesUpHostAddress checks that the change can end with the ring of a peer that was started alone.
func TestNewPeerGivesUpHostAddress(t *testing.T) {
	inWorld(t, smallRange, gossiptest.Config{}, func(t *testing.T, w *world) {
		w.busyCluster(2, consensus(2))
		w.restart(2, over(largeRange, consensus(3)))
		newcomer := w.startAlone(4, largeRange, "host")
		first := w.restart(1, over(largeRange, consensus(0)))
		w.allocate(newcomer, "workload")
		require.Empty(t, first.Status().Strays)
		lost, err := newcomer.Verify(w.within(time.Minute), "host")
		require.NoError(t, err)
		require.Len(t, lost, 1)
		w.requireNoDouble()
	})
}

// TestNewPeersWaitForStoppedOwner checks that new peers learn the former ring from a waiting peer, and that one
// takeover on any peer ends the wait of all peers.
func TestNewPeersWaitForStoppedOwner(t *testing.T) {
	for _, operator := range []int{2, 4} {
		inWorld(t, smallRange, gossiptest.Config{}, func(t *testing.T, w *world) {
			w.busyCluster(2, consensus(2))
			w.stop(name(1))
			w.stop(name(2))
			for _, i := range []int{2, 4, 5} {
				w.start(i, over(largeRange, consensus(3)))
			}
			w.pass(time.Second)
			for _, n := range w.sorted() {
				w.requireWaits(n, smallRange, largeRange, "(host1)")
			}
			gone, known, err := w.nodes[name(operator)].Find("host1")
			require.True(t, known, err)
			_, err = w.nodes[name(operator)].TakeOver(w.within(time.Minute), gone)
			require.NoError(t, err)
			for _, n := range w.sorted() {
				w.allocate(n, "new")
			}
			w.requireNoDouble()
		})
	}
}

// TestWaitEndsWithRingOfOtherOwner checks a peer that has missed both a takeover and the vote.
func TestWaitEndsWithRingOfOtherOwner(t *testing.T) {
	inWorld(t, smallRange, gossiptest.Config{}, func(t *testing.T, w *world) {
		w.busyCluster(3, consensus(3))
		w.stop(name(2))
		w.stop(name(3))
		a := w.restart(1, over(largeRange))
		for _, gone := range []int{2, 3} {
			_, err := a.TakeOver(w.within(time.Minute), name(gone))
			require.NoError(t, err)
		}
		w.allocate(a, "new")
		w.restart(1, over(largeRange))
		w.allocate(w.start(2, over(largeRange, joining)), "new")
	})
}

func TestMisconfiguredPeerDoesNotStopJoins(t *testing.T) {
	inWorld(t, smallRange, gossiptest.Config{}, func(t *testing.T, w *world) {
		w.busyCluster(2, consensus(2))
		w.startAlone(4, largeRange, "host")
		w.bus.Partition([]peer.Name{name(1), name(2)}, []peer.Name{name(4), name(5)})
		n := w.start(5, joining)
		w.pass(time.Second)
		w.requireWaits(n, smallRange, largeRange)
		w.bus.Heal()
		w.allocate(n, "new")
	})
}

// TestDeadPeerIsNamed checks the errors of claims in the range of a dead peer, after a restart.
func TestDeadPeerIsNamed(t *testing.T) {
	inWorld(t, smallRange, gossiptest.Config{}, func(t *testing.T, w *world) {
		w.busyCluster(2, consensus(2))
		w.stop(name(2))
		n := w.restart(1, consensus(2))
		w.pass(time.Minute)
		for _, timeout := range []time.Duration{time.Second, time.Hour} {
			err := n.Claim(w.within(timeout), "fixed", netip.MustParsePrefix("10.32.0.200/24"))
			require.ErrorContains(t, err, "(host2)")
			require.ErrorContains(t, err, "rmpeer")
		}
	})
}
