package mesh

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRoutesDelay(t *testing.T) {
	const cost = 20 * time.Millisecond
	require.Less(t, routesDelay(16, cost), 100*time.Millisecond, "a preempted computation must not delay a failover")
	require.Greater(t, routesDelay(1000, cost), 50*cost, "a large mesh spends at most 2 % of a CPU")
}
