package main

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestDenseBench runs the measurement at its smallest size. It skips the baseline, which needs the CNI plugins.
func TestDenseBench(t *testing.T) {
	labtest.Heavy(t)
	labtest.Require(t)
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), []string{"dense", "--workloads", "20", "--idle", "500ms", "--cni", "", "--json"}, &out))
	var res []denseCosts
	require.NoError(t, json.Unmarshal(out.Bytes(), &res), out.String())
	require.Len(t, denseRows(res), 14, "each figure has a row unless it is zero")
}

func TestDenseFlags(t *testing.T) {
	for args, want := range map[string]string{
		"--cni= --workloads 50,19": `invalid number of workloads "19"`,
		"--layout some":            `unknown layout "some"`,
		"--idle 0s":                "--idle must be positive",
		"--cni " + t.TempDir():     "no CNI plugins",
	} {
		require.ErrorContains(t, runDense(t.Context(), strings.Fields(args), io.Discard), want)
	}
}
