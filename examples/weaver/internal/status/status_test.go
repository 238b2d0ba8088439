package status

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
)

// TestBetterLinks checks the lines about preferred overlays that a connection does not use.
func TestBetterLinks(t *testing.T) {
	next := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	c := mesh.ConnStatus{
		Link: overlay.LinkStatus{Overlay: "sleeve2"},
		Links: []overlay.LinkStatus{
			{Overlay: "fastdp2", Reason: "no answer from 10.0.0.2:6784 (UDP) for 2.5s", Next: next},
			{Overlay: "fastdp"},
			{Overlay: "sleeve2"},
			{Overlay: "sleeve", Reason: "not shown: it is no better"},
		},
	}
	require.Equal(t, "   fastdp2: no answer from 10.0.0.2:6784 (UDP) for 2.5s, next try: 2026-01-02T03:04:05Z\n   fastdp: not established yet\n", betterLinks(c))
	c.Link = c.Links[0]
	require.Empty(t, betterLinks(c))
}

// TestOwnTarget: all hosts may have the same list of peers, with themselves. That is no failed connection for alerts.
func TestOwnTarget(t *testing.T) {
	r := api.Report{Router: mesh.Status{Targets: []mesh.TargetStatus{
		{Address: "10.0.0.1:6783", State: "never", Self: true, Reason: "connected to ourselves"}, {Address: "10.0.0.2:6783", Direct: true, State: "waiting", Reason: "connection refused"},
	}}}
	out := httptest.NewRecorder()
	MetricsHandler(func(api.Query) api.Report { return r }).ServeHTTP(out, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	require.Contains(t, out.Body.String(), `weave_connections{encryption="",state="failed",type="unknown"} 1`)

	r.Problems = nodetest.Diagnose(r.Router, nil)
	require.Equal(t, []string{"cannot connect to peer 10.0.0.2:6783: connection refused"}, Problems(r))
}

// TestFieldIsALine checks that joined errors are written in one line.
func TestFieldIsALine(t *testing.T) {
	err := errors.Join(errors.New("no route"), errors.New("no address"))
	require.Equal(t, "        Trouble: no route; no address\n", trouble(err.Error()))
}

func TestClusterProblems(t *testing.T) {
	cluster := api.ClusterStatus{Problems: []string{"API server unreachable"}, Warnings: []string{"no portmap"}}
	r := api.Report{Cluster: &cluster, Problems: problems.OfCluster(cluster)}

	require.Equal(t, []string{"API server unreachable"}, Problems(r))
	require.Contains(t, Summary(r), "no portmap")
}

func TestOutdatedAddressesInSummary(t *testing.T) {
	r := api.Report{
		IPv6:     &ipam.BlockStatus{Range: netip.MustParsePrefix("fd00:6::/48")},
		Problems: []problem.Problem{problem.StoreFailed.New("", "the disk is full"), problem.AddressOutdated.New("web", "web must be restarted")},
	}

	require.Contains(t, ipv6Summary(r), trouble("web must be restarted"))
	require.NotContains(t, ipv6Summary(r), "disk")
}
