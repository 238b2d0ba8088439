package check

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/probe"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// judge applies change to the report of a healthy host with one neighbour, and runs the checks
// that need nothing but the report.
func judge(t *testing.T, change func(*api.Report)) (State, string) {
	link := overlay.LinkStatus{Overlay: "sleeve2", Established: true}
	r := api.Report{
		Router: mesh.Status{
			Name:        1,
			Peers:       []mesh.PeerStatus{{Name: 1, Connections: []mesh.PeerConnection{{Name: 2, Address: "192.0.2.2:40000"}}}, {Name: 2}},
			Connections: []mesh.ConnStatus{{Name: 2, Nickname: "b", State: "established", Link: link, Links: []overlay.LinkStatus{link}}},
		},
		IPAM:     &ipam.Status{Entries: []ipam.Entry{{Peer: 1}}},
		Presence: []snapshot.PeerPresence{{Peer: 2, Nickname: "b", State: "present", Expected: true}},
	}
	change(&r)

	// The daemon derives its problems in the same way.
	r.Problems = append(r.Problems, nodetest.Diagnose(r.Router, r.IPAM)...)

	c := &Config{Port: 6783}
	o := observation{r, map[peer.Name]trouble{2: {rounds: confirmRounds}}}
	results := slices.Concat(checkReport(t.Context(), c, r), checkRing(t.Context(), c, r), checkLinks(t.Context(), c, o))
	var text strings.Builder
	require.NoError(t, Write(&text, results))
	return Worst(results), strings.Join(strings.Fields(text.String()), " ")
}

func TestVerdicts(t *testing.T) {
	refused := func(address string, direct bool) func(*api.Report) {
		return func(r *api.Report) {
			r.Router.Targets = []mesh.TargetStatus{{Address: address, Direct: direct, State: "waiting", Reason: "connection refused"}}
		}
	}
	noRing := func(s ipam.Status) func(*api.Report) {
		return func(r *api.Report) { s.NotGiving = "no ring"; r.IPAM = &s }
	}
	stranger := func(state snapshot.PeerState, reason string) func(*api.Report) {
		return func(r *api.Report) {
			r.Router.Sparse, r.Router.Peers = true, append(r.Router.Peers, mesh.PeerStatus{Name: 3, Nickname: "c"})
			r.Router.UnicastRoutes = []mesh.UnicastRoute{{Dest: 3, Via: 2}}
			r.Switch.Paths = []vswitch.PathStatus{{Peer: 3, Reason: reason}}
			r.Presence = append(r.Presence, snapshot.PeerPresence{Peer: 3, Nickname: "c", State: state, Expected: true})
		}
	}
	for _, tt := range []struct {
		name      string
		change    func(*api.Report)
		state     State
		has, lack string
	}{
		{"healthy", func(*api.Report) {}, OK, "ok links 1 of 1 up", ""},
		{"alone", func(r *api.Report) { r.Router, r.Presence = mesh.Status{}, nil }, OK, "no peers are connected", "0 of"},
		{"discovered peer behind NAT", refused("192.0.2.3:6783", false), OK, "", "refused"},
		{"configured peer that can only dial out", refused("192.0.2.2:6783", true), OK, "", "refused"},
		{"before the first container", noRing(ipam.Status{Bootstrap: "consensus=3"}), OK, "will be created", ""},
		{"observer before the first container", noRing(ipam.Status{Bootstrap: "observer"}), OK, "will be created", ""},
		{"idle peer", stranger("present", "no_direct_path"), OK, "reached via other peers: 1", "unreachable"},
		{"new link", func(r *api.Report) {
			r.Router.Connections[0].Since, r.Router.Connections[0].Link.Established = time.Now(), false
		}, OK, "is being established", "0 of"},

		{"too few peers for a ring", noRing(ipam.Status{Bootstrap: "consensus=4"}), Warning, "takes 3 of 4 peers, but the cluster has 2", ""},
		{"failed peer without a connection", stranger("unreachable", "nothing_works"), Warning, "c is unreachable: the peer does not respond", "via other peers"},
		{"slower overlay", func(r *api.Report) { r.Router.Connections[0].Links[0].Overlay = "fastdp2" }, Warning, "ok links 1 of 1 up", ""},
		{"path is held down", func(r *api.Report) {
			conn := &r.Router.Connections[0]
			conn.State, conn.Reason, conn.Links[0].HeldDown = "relayed", "sleeve2: no answer", true
		}, Warning, "is recovering", "6783"},
		{"frames over TCP", func(r *api.Report) {
			r.Router.Connections[0].State, r.Router.Connections[0].Reason = "tcp", "sleeve2: no answer"
		}, Warning, "the slower TCP connection: sleeve2: no answer", ""},

		{"configured peer is down", refused("192.0.2.3:6783", true), Failed, "peer 192.0.2.3:6783: connection refused", ""},
		{"container waits for the ring", noRing(ipam.Status{PendingAllocates: []string{"c1"}}), Failed, "no ring", "will be created"},
		{"vote without a quorum", noRing(ipam.Status{Paxos: &ipam.Vote{Elector: true, KnownNodes: 1, Quorum: 2}}), Failed, "no ring", ""},
		{"link is down", func(r *api.Report) { r.Router.Connections[0].Link.Established = false }, Failed, "not over UDP", "ok links"},
		{"command in a name", func(r *api.Report) {
			const name = "`reboot`\x1b"
			r.Problems = []problem.Problem{problem.InterfaceMissing.New(name, "the interface of %s is missing", name)}
		}, Failed, `\x1b`, "->"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			state, text := judge(t, tt.change)
			require.Equal(t, tt.state, state, text)
			require.Contains(t, text, tt.has)
			if tt.lack != "" {
				require.NotContains(t, text, tt.lack)
			}
		})
	}
}

// TestSilentService checks that a service is blamed only if all tested hosts have responded in time.
func TestSilentService(t *testing.T) {
	service := probe.Result{Service: "app", Target: "10.32.0.9", Outcome: probe.Lost}
	for inconclusive, neighbour := range map[bool]probe.Result{
		false: {Target: "b", Outcome: probe.Passed},
		true:  {Target: "b", Outcome: probe.Skipped, Late: true},
	} {
		got := judgeTests(&Config{}, api.Report{}, []probe.Result{service, neighbour})[0]
		require.Equal(t, Warning, got.State)
		require.Equal(t, inconclusive, got.Inconclusive, got.Text)
	}
}
