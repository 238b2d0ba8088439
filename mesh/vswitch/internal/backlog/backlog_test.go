package backlog

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func TestLimits(t *testing.T) {
	const size, peers = MaxPeerBytes/2 - frameOverhead, MaxBytes / MaxPeerBytes
	var b Backlog[int]
	for name := peer.Name(1); name <= peers; name++ {
		require.True(t, b.Add(name, 1, size))
		require.True(t, b.Add(name, 2, size))
		require.False(t, b.Add(name, 3, 0), "the peer's queue is full")
	}
	require.False(t, b.Add(peers+1, 1, 0), "the backlog is full")
	require.Equal(t, []int{1, 2}, b.Take(func(name peer.Name) bool { return name == 1 }))
	require.True(t, b.Add(peers+1, 1, size))
}
