package movable

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/problem"
)

func TestSecondOwnerIsListedWithoutAllocation(t *testing.T) {
	requireConflict := func(list []problem.Problem, owner string) {
		t.Helper()
		require.Len(t, list, 1)
		require.Equal(t, problem.AddressConflict, list[0].Code)
		require.Contains(t, list[0].Text, owner)
	}

	d, r := open(t, nil), newRecord()
	d.Learn(encode(r))
	require.Empty(t, d.Problems(nil))

	parked := workload.Record{
		ID:       "parked",
		Lifetime: workload.Lifetime{Keep: true},
		Identity: workload.Identity{Addresses: r.Addresses},
	}
	requireConflict(d.Problems([]workload.Record{parked}), "parked")

	r.ID = "second"
	d.Learn(encode(r))
	requireConflict(d.Problems(nil), "second")
}
