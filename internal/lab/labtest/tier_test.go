package labtest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
)

func TestSample(t *testing.T) {
	cases := map[string]int{"stop": 1, "crash": 2, "freeze": 3}

	t.Setenv(lab.TierVariable, "all")
	require.Equal(t, cases, Sample(t, cases, "crash"))

	t.Setenv(lab.TierVariable, "quick")
	require.Equal(t, map[string]int{"crash": 2}, Sample(t, cases, "crash"))
}
