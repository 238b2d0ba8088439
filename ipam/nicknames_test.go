package ipam

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// A peer leaves, and another peer that has not noticed yet still gossips about it.
func TestDepartedPeerIsForgotten(t *testing.T) {
	c := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
	c.start(testTime)
	hear := func(from peer.Name) {
		require.NoError(t, c.receive(from, wire.State{
			Ring: c.ring, CopyOf: from, Merges: true,
			Nicknames: map[peer.Name]string{p(2): "owner", p(3): "visitor"},
			Delays:    map[peer.Name]time.Duration{p(2): time.Hour, p(3): time.Hour},
		}, testTime))
	}
	hear(p(3))
	require.True(t, c.merger.Supports(p(3)))
	c.members = without{gone: map[peer.Name]bool{p(3): true}}
	c.forgetPeer(p(3))
	hear(p(2))
	require.Equal(t, []peer.Name{p(1), p(2)}, slices.Sorted(maps.Keys(c.gossiped().Nicknames)))
	require.NotContains(t, c.saved().Delays, p(3))
	require.False(t, c.merger.Supports(p(3)))
}
