package network

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

func TestIsMajority(t *testing.T) {
	s := ipam.Status{RangeNumIPs: 100, Peers: []ipam.PeerSpace{{Peer: 1, IPs: 50}, {Peer: 2, IPs: 30}, {Peer: 3, IPs: 20}}}
	require.True(t, isMajority(s, []peer.Name{1, 3}))
	require.False(t, isMajority(s, []peer.Name{2, 3, 4}), "most hosts, but half of the address space")

	s.Voters = []peer.Name{1, 2, 3, 4}
	require.True(t, isMajority(s, []peer.Name{2, 3, 4}))
	require.False(t, isMajority(s, []peer.Name{1, 3, 5, 6}), "most hosts, but half of the voters")
}
