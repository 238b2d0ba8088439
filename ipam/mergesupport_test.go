package ipam

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// without has all peers reachable except some.
type without struct {
	allReachable
	gone map[peer.Name]bool
}

func (w without) Reachable(p peer.Name) bool { return !w.gone[p] }

// TestWeaveNetPeerBlocksMerge: a reachable peer of Weave Net shares our ring, and would refuse the better one. We do not
// leave it behind: both rings stay in use.
func TestWeaveNetPeerBlocksMerge(t *testing.T) {
	x := actor(t, 2, "10.32.0.0/24", Seed(p(2), p(3)))
	x.bootstrap = Consensus(2) // or it would keep its ring in any case
	x.start(testTime)
	ours := x.ring
	require.NoError(t, x.receive(p(3), wire.State{Ring: ours}, testTime), "2.8 tells neither whose copy this is nor that it joins")
	_, _, err := x.requests.allocate("x", x.subnet, Preference{}, testTime)
	require.NoError(t, err)
	better := ring.Divide(x.universe, []peer.Name{p(1), p(4)})
	better.Tokens[0].Free--
	meet := func(at time.Duration) error {
		return x.receive(p(1), wire.State{Ring: better, CopyOf: p(1), Merges: true}, testTime.Add(at))
	}
	require.ErrorIs(t, meet(0), ring.ErrSeeds)
	require.Equal(t, ours.Seeds, x.ring.Seeds)
	require.Len(t, x.merging.faults, 1)
	_, w, err := x.requests.allocate("y", x.subnet, Preference{}, testTime)
	require.NoError(t, err)
	require.Nil(t, w, "what we have is given out all the while")

	x.members = without{gone: map[peer.Name]bool{p(3): true}}
	for at := tick; at < conflict.Restarting; at += tick {
		x.tick(testTime.Add(at))
		require.ErrorIs(t, meet(at), ring.ErrSeeds, "it may only be restarted")
	}
	x.tick(testTime.Add(conflict.Restarting))
	x.tick(testTime.Add(conflict.Restarting + tick))
	require.Equal(t, better.Seeds, x.ring.Seeds, "no reachable peer would be left behind")
	require.Len(t, x.ownership.listStrays(), 2)
}

// TestFaultOfUnknownPeerEnds checks that a ring which arrives before the topology is not reported for ever.
func TestFaultOfUnknownPeerEnds(t *testing.T) {
	x := actor(t, 2, "10.32.0.0/24", Seed(p(2), p(3)))
	x.members = without{gone: map[peer.Name]bool{p(3): true}}
	x.start(testTime)
	other := actor(t, 3, "10.32.0.0/25", Seed(p(3))).ring
	require.ErrorIs(t, x.receive(0, wire.State{Ring: other, CopyOf: p(3)}, testTime), ring.ErrRange)
	require.Len(t, x.merging.faults, 1)
	x.members = without{}
	require.NoError(t, x.receive(0, wire.State{Ring: x.ring, CopyOf: p(3)}, testTime))
	require.Empty(t, x.merging.faults)
}

// TestBetterRingExpires: a better ring that was not received for long is not changed over to.
func TestBetterRingExpires(t *testing.T) {
	x := actor(t, 2, "10.32.0.0/24", Seed(p(2), p(3)))
	x.bootstrap = Consensus(2)
	x.start(testTime)
	ours := x.ring
	require.NoError(t, x.receive(p(3), wire.State{Ring: ours}, testTime))
	better := ring.Divide(x.universe, []peer.Name{p(1), p(4)})
	better.Tokens[0].Free--
	require.ErrorIs(t, x.receive(p(1), wire.State{Ring: better, CopyOf: p(1), Merges: true}, testTime), ring.ErrSeeds)
	asked := 0
	for s := tick; s < time.Hour; s += tick {
		if s == 30*time.Minute {
			x.members = without{gone: map[peer.Name]bool{p(1): true, p(3): true, p(4): true}}
		}
		x.tick(testTime.Add(s))
		asked += len(x.takeOut().queries)
	}
	require.Equal(t, ours.Seeds, x.ring.Seeds)
	require.LessOrEqual(t, asked, 5, "who shares ours was asked less and less often, and no longer than needed")
}

// TestMergeWithSupport: when all owners of our ring have announced that they support it, we change over.
func TestMergeWithSupport(t *testing.T) {
	x := actor(t, 2, "10.32.0.0/24", Seed(p(2), p(3)))
	x.bootstrap = Consensus(2)
	x.start(testTime)
	ours := x.ring
	require.NoError(t, x.receive(p(3), wire.State{Ring: ours, CopyOf: p(3), Merges: true}, testTime))
	better := ring.Divide(x.universe, []peer.Name{p(1), p(4)})
	better.Tokens[0].Free--
	require.NoError(t, x.receive(p(1), wire.State{Ring: better, CopyOf: p(1), Merges: true}, testTime))
	require.Equal(t, better.Seeds, x.ring.Seeds)
	require.True(t, x.takeOut().broadcast, "those behind us are to hear of it at once")
}
