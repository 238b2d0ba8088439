package check

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node"
)

func TestAbsentHosts(t *testing.T) {
	r := api.Report{Presence: []node.PeerPresence{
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
