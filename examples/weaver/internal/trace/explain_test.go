package trace

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/mesh"
)

func TestUnreachableIgnoresSuspendedTargets(t *testing.T) {
	var report api.Report
	report.Router.Targets = []mesh.TargetStatus{
		{Address: "192.0.2.2:6783", State: "suspended", Reason: "another connection to the same peer was kept"},
		{Address: "192.0.2.3:6783", State: "waiting", Reason: "connection refused"},
	}

	require.Equal(t, "192.0.2.3:6783: connection refused", new(Agent).unreachable(report, 3))
}
