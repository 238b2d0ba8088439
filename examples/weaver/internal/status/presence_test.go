package status

import (
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestPresenceInMetricsAndTexts(t *testing.T) {
	r := api.Report{
		Router: mesh.Status{Name: 1, Connections: []mesh.ConnStatus{{Name: 2, State: "established"}}},
		Switch: vswitch.SwitchStatus{Paths: []vswitch.PathStatus{
			{Peer: 4, Retained: vswitch.Path{Kind: "retained", Works: true}},
			{Peer: 5, Retained: vswitch.Path{Kind: "retained"}},
		}},
		Presence: []snapshot.PeerPresence{
			{Peer: 2, Nickname: "neighbour", State: "present", Expected: true},
			{Peer: 3, Nickname: "distant", State: "present", Expected: true},
			{Peer: 4, Nickname: "stopped", State: "forwarding", Expected: true, Since: time.Unix(1000, 0)},
			{Peer: 5, Nickname: "laptop", State: "away", Leaf: true},
		},
	}

	response := httptest.NewRecorder()
	MetricsHandler(func(api.Query) api.Report { return r }).ServeHTTP(response, httptest.NewRequest("GET", "/metrics", nil))
	metrics := response.Body.String()
	for _, line := range []string{
		`weaver_hosts{presence="present"} 2`,
		`weaver_hosts{presence="unreachable"} 0`,
		`weaver_hosts_missing 1`,
		`weaver_presence{host="neighbour",peer="00:00:00:00:00:02",presence="present"} 1`,
		`weaver_presence{host="laptop",peer="00:00:00:00:00:05",presence="away"} 1`,
		`weaver_presence_since_timestamp_seconds{host="stopped",peer="00:00:00:00:00:04",presence="forwarding"} 1000`,
	} {
		require.Contains(t, metrics, "\n"+line+"\n")
	}
	require.NotContains(t, metrics, "distant")
	require.NotContains(t, metrics, `seconds{host="laptop"`, "the date is unknown")

	require.Contains(t, Summary(r), "Absent: 00:00:00:00:00:05(laptop), away\n")
	require.Regexp(t, `\nstopped +retained .* forwarding for \d+ days; .*; the retained tunnel returns echoes\n`, pathsText(r))
	require.Regexp(t, `\nlaptop \(leaf\) +unreachable .* away; .*; a tunnel is retained, but returns no echoes\n`, pathsText(r))
}
