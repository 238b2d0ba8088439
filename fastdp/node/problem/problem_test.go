package problem_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/problem"
)

func TestNewEach(t *testing.T) {
	want := []problem.Problem{problem.GuardInactive.New("", "100%% unguarded"), problem.GuardInactive.New("", "unfiltered")}
	require.Equal(t, want, problem.GuardInactive.NewEach("100% unguarded", "", "unfiltered"))
	require.Empty(t, problem.GuardInactive.NewEach(""))
}

func TestNewConflict(t *testing.T) {
	p := problem.AddressConflict.NewConflict("10.32.0.1", "web", "db")
	require.Equal(t, "address conflict: 10.32.0.1 is claimed by both web and db", p.Text)
	require.Equal(t, [2]string{"web", "db"}, p.Owners)
	require.NotEmpty(t, p.Remedy)
}
