package paths

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestOf(t *testing.T) {
	var r api.Report
	r.Router.Name = 1
	for i, nickname := range []string{"self", "b", "c", "d", "e", "f", "g", "h"} {
		r.Router.Peers = append(r.Router.Peers, mesh.PeerStatus{Name: peer.Name(i + 1), Nickname: nickname})
		if i > 0 {
			r.Presence = append(r.Presence, snapshot.PeerPresence{Peer: peer.Name(i + 1), Nickname: nickname, State: "present"})
		}
	}
	r.Presence[6].State = "unreachable"
	r.Router.Connections = []mesh.ConnStatus{
		{Name: 2, Nickname: "b", State: "established"},
		{Name: 3, Nickname: "c", State: "tcp", Reason: "no answer"},
		{Name: 4, Nickname: "d", State: "relayed", Via: 2, Reason: "no answer"},
	}
	r.Router.UnicastRoutes = []mesh.UnicastRoute{{Dest: 5, Via: 2}, {Dest: 6, Via: 3}, {Dest: 7, Via: 2}}
	r.Switch.Sessions = []vswitch.SessionStatus{{Peer: 5, Direct: true}, {Peer: 6, Via: 3, Reason: "no candidates"}}

	var got []string
	for _, p := range Of(r) {
		got = append(got, p.Host()+": "+p.String()+": "+p.Reason)
	}
	require.Equal(t, []string{
		"b: direct: ",
		"c: over TCP: no answer",
		"d: relayed via b: no answer",
		"e: direct: ",
		"f: relayed via c over TCP: no candidates",
		"g: relayed via b: no connection, and no recent traffic that would need a direct path",
		"h: unreachable: no route",
	}, got)

	r.Router.Sparse = true
	r.Switch.Paths = []vswitch.PathStatus{{Peer: 5, Reason: "nothing_works"}, {Peer: 7, Reason: "no_direct_path"}}
	r.Presence[3].State = "unreachable"
	got = nil
	for _, p := range Of(r) {
		got = append(got, p.Kind)
	}
	require.Equal(t, []string{Direct, TCP, Relayed, Unreachable, Relayed, Idle, Unreachable}, got)
	require.True(t, Of(r)[3].Session, "the metrics report the open path to a failed peer as down")
}

func TestLeavesOpenPathsOnDemand(t *testing.T) {
	for _, leaf := range []int{0, 2} {
		var r api.Report
		r.Router.Name = 1
		r.Router.Peers = []mesh.PeerStatus{{Name: 1}, {Name: 2}, {Name: 3}}
		r.Router.UnicastRoutes = []mesh.UnicastRoute{{Dest: 3, Via: 2}}
		r.Presence = []snapshot.PeerPresence{{Peer: 3, State: "present"}}
		require.Equal(t, Relayed, ByPeer(r)[3].Kind)

		r.Router.Peers[leaf].Leaf = true
		r.Presence[0].Leaf = r.Router.Peers[2].Leaf
		require.Equal(t, Idle, ByPeer(r)[3].Kind)
		require.Equal(t, leaf == 0, IsLeaf(r))

		r.Presence[0].State = "unreachable"
		require.Equal(t, Unreachable, ByPeer(r)[3].Kind)
	}
}

func TestCostText(t *testing.T) {
	for cost, text := range map[Cost]string{
		{}:                                "not measured",
		{253 * time.Microsecond, 0}:       "0.25 ms, 0 % loss",
		{1234 * time.Microsecond, 0.004}:  "1.2 ms, 0 % loss",
		{31400 * time.Microsecond, 0.188}: "31 ms, 19 % loss",
		{1612 * time.Millisecond, 1}:      "1600 ms, 100 % loss",
	} {
		require.Equal(t, text, cost.String())
	}
}

func TestOnlyLeaves(t *testing.T) {
	var r api.Report
	r.Router.Name = 1
	r.Router.Peers = []mesh.PeerStatus{{Name: 1, Leaf: true}, {Name: 2, Leaf: true}, {Name: 3, Leaf: true}}
	r.Router.Connections = []mesh.ConnStatus{{Name: 2, State: "established"}}
	r.Presence = []snapshot.PeerPresence{{Peer: 2, Leaf: true, State: "present"}, {Peer: 3, Leaf: true, State: "away"}}

	list := Of(r)
	require.Equal(t, Direct, list[0].Kind)
	require.Equal(t, OnlyLeaves, list[1].Reason)

	r.Router.Peers[1].Leaf = false
	require.NotEqual(t, OnlyLeaves, Of(r)[1].Reason)
}
