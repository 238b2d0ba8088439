package status

import (
	"fmt"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// TestConflicts checks that a conflict appears with both owners in the summary, in the problems
// that check and watch show, and in the metrics.
func TestConflicts(t *testing.T) {
	c := problem.AddressConflict.NewConflict("10.32.0.1", "web on host1", "db on host2")
	c.Remedy = "restart web"
	r := api.Report{Problems: []problem.Problem{c, c, problem.PeerNameConflict.NewConflict("", "\xff", "")}}
	r.Conflicts = problems.Conflicts(r.Problems)

	const line = "address conflict: 10.32.0.1 is claimed by both web on host1 and db on host2; restart web"
	require.Contains(t, Summary(r), line)
	require.Contains(t, Problems(r), line)

	w := httptest.NewRecorder()
	MetricsHandler(func(api.Query) api.Report { return r }).ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	require.Contains(t, w.Body.String(), `weaver_conflict_info{kind="address",other_owner="db on host2",owner="web on host1",subject="10.32.0.1"} 1`)
	require.Contains(t, w.Body.String(), `weaver_conflicts{kind="peer_name"} 1`)
	require.Contains(t, w.Body.String(), `weaver_conflicts{kind="ring"} 0`)

	for i := range 1000 {
		r.Problems = append(r.Problems, problem.RingConflict.NewConflict(fmt.Sprint(i), "host1", "host2"))
	}
	require.Len(t, Problems(r), 2+maxConflicts+1)
}
