package backlog

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

func TestLimits(t *testing.T) {
	const size, peers = MaxPeerBytes/2 - frameOverhead, MaxBytes / MaxPeerBytes
	data := make([]byte, size)
	first, second := overlay.Frame{Data: data, Hops: 1}, overlay.Frame{Data: data, Hops: 2}

	var b Backlog
	for name := peer.Name(1); name <= peers; name++ {
		require.True(t, b.Add(name, first))
		require.True(t, b.Add(name, second))
		require.False(t, b.Add(name, overlay.Frame{}), "the peer's queue is full")
	}
	require.False(t, b.Add(peers+1, overlay.Frame{}), "the backlog is full")
	require.Equal(t, []overlay.Frame{first, second}, b.Take(func(name peer.Name) bool { return name == 1 }))
	require.True(t, b.Add(peers+1, first))
}
