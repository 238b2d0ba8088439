package ipam

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// A reclaim in laps has joined the ranges of a peer, which then returns with release 0.6 and its old ring.
func TestRolledBackPeerLearnsOfJoinedRanges(t *testing.T) {
	c := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
	c.start(testTime)
	worn := &ring.Ring{Range: c.universe, Seeds: c.ring.Seeds, Tokens: slices.Clone(c.ring.Tokens)}
	worn.Tokens[1].Version = ring.Later(0, 40)
	old, err := worn.Grant(p(2), p(2), part(192, 256))
	require.NoError(t, err)
	joined, _ := old.ReclaimInLaps(p(2), p(1), 1)
	require.NoError(t, c.receive(p(3), wire.State{Ring: joined, CopyOf: p(3)}, testTime))
	c.tick(testTime.Add(tick))
	c.takeOut()

	require.NoError(t, c.receive(p(2), wire.State{}, testTime.Add(tick)))
	require.Equal(t, []peer.Name{p(2)}, named(c.takeOut().queries))
	require.NoError(t, c.receive(p(2), wire.State{Ring: old, CopyOf: p(2)}, testTime.Add(tick)))
	require.Len(t, c.ring.Tokens, 2)
	require.GreaterOrEqual(t, c.ring.Tokens[1].Version, ring.Later(0, 41))
	require.True(t, c.takeOut().broadcast)
}
