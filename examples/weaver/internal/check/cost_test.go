package check

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestPoorPathsAreNoFailure(t *testing.T) {
	lossy := vswitch.Path{Kind: "direct", RTT: 30 * time.Millisecond, Loss: 0.19}
	slow := vswitch.Path{Kind: "direct", RTT: 300 * time.Millisecond}
	relay := vswitch.Path{Kind: "relay", Via: 3, RTT: 32 * time.Millisecond}

	for text, test := range map[string]struct {
		path  vswitch.PathStatus
		state State
	}{
		"the direct path to b loses packets (30 ms, 19 % loss)": {vswitch.PathStatus{Reason: "preferred", Best: lossy}, Warning},
		"the direct path (30 ms, 19 % loss) works":              {vswitch.PathStatus{Reason: "costlier", Best: relay, Alternate: lossy}, Warning},
		"the direct path (300 ms, 0 % loss) works":              {vswitch.PathStatus{Reason: "costlier", Best: relay, Alternate: slow}, OK},
	} {
		conn := mesh.ConnStatus{Name: 2, Nickname: "b", State: "established", Via: test.path.Best.Via, Link: overlay.LinkStatus{Established: true}}
		test.path.Peer = conn.Name
		var o observation
		o.Router.Connections = []mesh.ConnStatus{conn}
		o.Presence = []snapshot.PeerPresence{{Peer: conn.Name, Nickname: "b", State: "present", Expected: true}}
		o.Switch.Paths = []vswitch.PathStatus{test.path}

		results := checkLinks(t.Context(), &Config{}, o)
		require.Len(t, results, 2)
		require.Equal(t, "1 of 1 up", results[0].Text)
		require.Contains(t, results[1].Text, text)
		require.Equal(t, test.state, results[1].State)
		require.False(t, troubled(&Config{}, o.Report, conn), "the check need not wait for the link")
	}
}
