package status

import (
	"net/http/httptest"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestPathsSayWhoCanRead(t *testing.T) {
	var r api.Report
	r.Router.Encryption = true
	r.Router.Peers = []mesh.PeerStatus{{Name: 2, Nickname: "hub"}, {Name: 3, Nickname: "office"}}
	r.Router.UnicastRoutes = []mesh.UnicastRoute{{Dest: 3, Via: 2}}
	r.Presence = []snapshot.PeerPresence{{Peer: 3, Nickname: "office", State: "present"}}
	require.Contains(t, pathsText(r), "hop by hop  hub may be able to read the traffic; no connection")

	r.Switch.Sessions = []vswitch.SessionStatus{{Peer: 3, Via: 2, Reason: "no answer"}}
	require.Contains(t, pathsText(r), "hop by hop  hub can read the traffic; no answer\n")

	r.Switch.Sessions[0].EndToEnd = true
	require.Contains(t, pathsText(r), "end to end  no answer\n")
}

// costlierReport describes a host that has left its lossy direct path to a leaf for a relay.
func costlierReport() (r api.Report) {
	addr := netip.MustParseAddrPort("192.0.2.2:6783")
	link := overlay.LinkStatus{Overlay: "sleeve2", Established: true, MTU: 1400, Remote: addr}
	r.Router.Peers = []mesh.PeerStatus{
		{Name: 2, Nickname: "hub"},
		{Name: 3, Nickname: "office", Leaf: true, Connections: []mesh.PeerConnection{{Name: 2}}},
	}
	r.Router.Connections = []mesh.ConnStatus{
		{Name: 2, Nickname: "hub", Address: addr, State: "established", Link: link},
		{Name: 3, Nickname: "office", Address: addr, State: "established", Link: link, Via: 2, ViaNickname: "hub"},
	}
	r.Presence = []snapshot.PeerPresence{
		{Peer: 2, Nickname: "hub", State: "present", Expected: true},
		{Peer: 3, Nickname: "office", State: "present", Leaf: true},
	}
	r.Switch.Paths = []vswitch.PathStatus{
		{Peer: 2, Reason: "preferred", Best: vswitch.Path{Kind: "direct", RTT: time.Millisecond}},
		{
			Peer: 3, Reason: "costlier",
			Best:      vswitch.Path{Kind: "relay", Via: 2, RTT: 32 * time.Millisecond},
			Alternate: vswitch.Path{Kind: "direct", RTT: 30 * time.Millisecond, Loss: 0.19},
		},
	}
	return r
}

func TestCostlierPath(t *testing.T) {
	const why = "the direct path (30 ms, 19 % loss) works, but the relay (32 ms, 0 % loss) is better\n"
	r := costlierReport()

	require.Equal(t, `PEER           PATH             RTT    LOSS  ENCRYPTION  DETAILS
hub            direct           1 ms   0 %   none        sleeve2 to 192.0.2.2:6783; first choice
office (leaf)  relayed via hub  32 ms  0 %   none        hub can read the traffic; `+why, pathsText(r))
	require.Contains(t, connectionsText(r), "mtu=1400\n   relayed via hub: "+why)

	metrics := httptest.NewRecorder()
	MetricsHandler(func(api.Query) api.Report { return r }).ServeHTTP(metrics, httptest.NewRequest("GET", "/", nil))
	for _, series := range []string{
		`weaver_path_state{host="office",peer="00:00:00:00:00:03",state="relayed",via="hub"} 1`,
		`weaver_path_reason{host="office",peer="00:00:00:00:00:03",reason="costlier"} 1`,
		`weaver_path_rtt_seconds{host="office",peer="00:00:00:00:00:03",role="active"} 0.032`,
		`weaver_path_loss_ratio{host="office",peer="00:00:00:00:00:03",role="alternate"} 0.19`,
	} {
		require.Contains(t, metrics.Body.String(), series)
	}
}

func TestScriptsSeeNoCosts(t *testing.T) {
	r, plain := costlierReport(), costlierReport()
	plain.Switch.Paths = nil
	plain.Router.Connections[1].Via = 0

	require.Equal(t, connectionLines(plain, false), connectionLines(r, false))
	require.Equal(t, Summary(plain), Summary(r))
	require.NotContains(t, Summary(r)+peersText(r), "pending", "the standby connection of a leaf")
}
