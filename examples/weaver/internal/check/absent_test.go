package check

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

func TestAbsentHosts(t *testing.T) {
	r := api.Report{Presence: []snapshot.PeerPresence{
		{Peer: 2, Nickname: "laptop", State: "away", Leaf: true},
		{Peer: 3, Nickname: "office", State: "away", Leaf: true, Expected: true},
		{Peer: 4, Nickname: "server", State: "unreachable", Expected: true},
	}}

	require.Equal(t, []Result{
		note("links", "no peers are connected"),
		note("links", "laptop is away"),
		{Check: "links", State: Warning, Text: "office is away: no route; check that the host is running"},
		{Check: "links", State: Warning, Text: "server is unreachable: no route; check that the host is running"},
	}, checkLinks(t.Context(), &Config{}, observation{Report: r}))
}

func TestSilentHostWithOpenConnection(t *testing.T) {
	conn := mesh.ConnStatus{Name: 2, Nickname: "b", State: "unreachable", Reason: "no answer"}
	silent := map[peer.Name]trouble{conn.Name: {rounds: 100, silent: true}}

	for _, word := range []snapshot.PeerState{"forwarding", "away", "unreachable"} {
		r := api.Report{Presence: []snapshot.PeerPresence{{Peer: conn.Name, Nickname: "b", State: word, Expected: true}}}
		r.Router.Connections = []mesh.ConnStatus{conn}

		results := checkLinks(t.Context(), &Config{}, observation{r, silent})
		require.Contains(t, results[0].Text, "b is "+string(word))
	}
}
