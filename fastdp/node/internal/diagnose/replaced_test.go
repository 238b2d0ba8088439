package diagnose

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

func TestReplacedPeers(t *testing.T) {
	station := peer.StationName(1)
	for name, tt := range map[string]struct {
		former   ipam.PeerSpace
		other    peer.Name // a peer in the topology with the nickname host2
		routed   bool      // the other peer is reachable
		reported bool
	}{
		"rebuilt":               {ipam.PeerSpace{Peer: 2, Nickname: "host2"}, 3, true, true},
		"this host was rebuilt": {ipam.PeerSpace{Peer: 2, Nickname: "host1"}, 3, true, true},
		"both are running":      {ipam.PeerSpace{Peer: 2, Nickname: "host2", Reachable: true}, 3, true, false},
		"both are down":         {ipam.PeerSpace{Peer: 2, Nickname: "host2"}, 3, false, false},
		"it has just failed":    {ipam.PeerSpace{Peer: 2, Nickname: "host2"}, 2, true, false},
		"another nickname":      {ipam.PeerSpace{Peer: 2, Nickname: "host3"}, 3, true, false},
		"a station has ended":   {ipam.PeerSpace{Peer: station, Nickname: "host2"}, 3, true, false},
		"a station is running":  {ipam.PeerSpace{Peer: 2, Nickname: "host2"}, station, true, false},
	} {
		m := mesh.Status{Name: 1, Nickname: "host1"}
		m.Peers = []mesh.PeerStatus{{Name: tt.other, Nickname: "host2"}}
		if tt.routed {
			m.UnicastRoutes = []mesh.UnicastRoute{{Dest: tt.other, Via: tt.other}}
		}

		list := replacedPeers(m, &ipam.Status{Peers: []ipam.PeerSpace{tt.former}})
		if !tt.reported {
			require.Empty(t, list, name)
			continue
		}
		require.Len(t, list, 1, name)
		require.Equal(t, tt.former.Peer.String(), list[0].Subject, name)
	}
}
