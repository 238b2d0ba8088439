package cli

import (
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
)

func TestHealthFollowsPresence(t *testing.T) {
	for _, c := range []struct {
		name       string
		peer       snapshot.PeerPresence
		connection string // its state, if there is a connection
		want       string
	}{
		{"a server is down", snapshot.PeerPresence{State: "unreachable", Expected: true}, "", "Degraded: host1, 0 of 1 peer reachable"},
		{"a daemon is stopped", snapshot.PeerPresence{State: "forwarding", Expected: true}, "", "Degraded: host1, 0 of 1 peer reachable"},
		{"a relay has not noticed", snapshot.PeerPresence{State: "unreachable", Expected: true}, "relayed", "Degraded: host1, 0 of 1 peer reachable"},
		{"a server lacks UDP", snapshot.PeerPresence{State: "present", Expected: true}, "tcp", "Degraded: host1, 1 of 1 peer reachable"},
		{"a revoked host", snapshot.PeerPresence{State: "gone"}, "", "Healthy: host1, no peers"},
		{"a laptop lacks UDP", snapshot.PeerPresence{State: "present", Leaf: true}, "tcp", "Healthy: host1, 1 of 1 peer reachable"},
		{"a laptop has lost power", snapshot.PeerPresence{State: "away", Leaf: true}, "unreachable", "Healthy: host1, 1 peer away"},
		{"a leaf's route is down", snapshot.PeerPresence{State: "away", Leaf: true, Expected: true}, "", "Degraded: host1, 1 peer away"},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.peer.Peer = 2
			c.peer.Nickname = "host2"
			c.peer.Since = time.Now().Add(-3 * time.Hour)
			r := api.Report{Router: mesh.Status{Name: 1, Nickname: "host1"}, Presence: []snapshot.PeerPresence{c.peer}}
			if c.connection != "" {
				r.Router.Connections = []mesh.ConnStatus{{Name: 2, State: c.connection}}
			}

			text := overview(r, false)
			require.Regexp(t, "^"+c.want+`, (?s:.*)\nhost2 .* `+string(c.peer.State)+" for 3 h\n", text)
			require.Equal(t, c.peer.Leaf && c.peer.Expected, strings.Contains(text, "a route or a service depends on it"))
		})
	}
}

func TestOverview(t *testing.T) {
	r := api.Report{Router: mesh.Status{Name: 1, Nickname: "host1", Peers: []mesh.PeerStatus{{Name: 1}}}}
	require.Equal(t, "Healthy: host1, no peers, 0 containers, unencrypted\n", overview(r, false))

	r.Router.Encryption, r.Attachments = true, []api.Attachment{{ID: "web"}}
	r.Router.Peers = append(r.Router.Peers,
		mesh.PeerStatus{Name: 2, Nickname: "host2", Connections: []mesh.PeerConnection{{Name: 3, Address: "192.0.2.3:40000"}}},
		mesh.PeerStatus{Name: 3, Nickname: "host3\x1b[2J"})
	r.Router.Connections = []mesh.ConnStatus{{
		Name: 2, Nickname: "host2", Address: netip.MustParseAddrPort("192.0.2.2:6783"), State: "established",
		Link: overlay.LinkStatus{Overlay: "fastdp2", Established: true, RTT: 250 * time.Microsecond},
	}}
	r.Router.UnicastRoutes = []mesh.UnicastRoute{{Dest: 2, Via: 2}, {Dest: 3, Via: 2}}
	r.Presence = []snapshot.PeerPresence{
		{Peer: 2, Nickname: "host2", State: "present", Expected: true},
		{Peer: 3, Nickname: "host3\x1b[2J", State: "present", Expected: true},
	}
	require.Equal(t, `Healthy: host1, 2 of 2 peers reachable, 1 container, encrypted

NAME          ADDRESS    PATH               OVERLAY  RTT      LOSS  PRESENCE
host2         192.0.2.2  direct             fastdp2  0.25 ms  0 %   present
host3\x1b[2J  192.0.2.3  relayed via host2  -        -        -     present
`, overview(r, false))

	r.Router.Connections = append(r.Router.Connections, mesh.ConnStatus{
		Name: 3, Nickname: "host3", Address: netip.MustParseAddrPort("192.0.2.3:6783"), State: "unreachable", Since: time.Now(),
	})
	r.Presence[1].Nickname, r.Presence[1].State = "host3", "unreachable"
	require.Regexp(t, `^Degraded: host1, 1 of 2 peers reachable(?s:.*)\nhost3 +192.0.2.3 +unreachable `, overview(r, false))
	c := &r.Router.Connections[1]
	c.State, c.Via, c.ViaNickname = "relayed", 2, "host2"
	r.Presence[1].State = "present"
	require.Regexp(t, `^Degraded: host1, 2 of 2 peers reachable(?s:.*)\nhost3 +192.0.2.3 +relayed via host2 `, overview(r, false))

	r.Problems = problems.OfGaps([]api.ProtectionGap{{Text: "the password is empty"}})
	require.Contains(t, overview(r, false), "\n  ! the password is empty\n")

	r.Presence = append(r.Presence, snapshot.PeerPresence{Peer: 4, Nickname: "host4", State: "unreachable", Expected: true})
	require.Regexp(t, `^Degraded: host1, 2 of 3 peers reachable(?s:.*)\nhost4 +- +unreachable `, overview(r, false))

	r.Problems = append(r.Problems, problem.RepairFailed.New("", "the bridge is down"))
	require.Regexp(t, `^Unhealthy: .*\n  ! the bridge is down\n`, overview(r, false))

	coloured := overview(r, true)
	require.Contains(t, coloured, "\x1b[31munreachable\x1b[0m")
	require.Equal(t, overview(r, false), regexp.MustCompile("\x1b\\[\\d+m").ReplaceAllString(coloured, ""), "colour does not shift the columns")
}
