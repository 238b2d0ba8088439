package topology

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func TestLeafFlagFollowsEveryField(t *testing.T) {
	for _, p := range []Profile{{}, {Silent: []peer.Name{1}}, {Channels: NewChannelFilter([]ChannelKey{KeyOf([]byte("a"))})}} {
		plain := p.Encode()
		p.Leaf = true
		leaf := p.Encode()

		require.Equal(t, plain+"\x01", leaf)
		require.False(t, plain.Leaf())
		require.True(t, leaf.Leaf())
		require.Equal(t, p, leaf.Profile())
	}
}

func TestLeavesAreOnNoRing(t *testing.T) {
	names := []peer.Name{1, 2, 3, 4, 5, 6}
	entries := make([]*Entry, len(names))
	for i, name := range names {
		entries[i] = &Entry{Name: name}
	}

	before := buildGraph(1, names, entries, nil, nil)
	g := buildGraph(1, names, entries, []peer.Name{1, 2, 3, 4}, before)
	for ring := range Rings {
		require.ElementsMatch(t, []peer.Name{5, 6}, g.Ring(ring).Successors)
	}
}
