package main

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestFailoverBench runs one scenario on real hosts. It checks that traffic returns, not how fast.
func TestFailoverBench(t *testing.T) {
	labtest.Require(t)
	labtest.RequireTool(t, "nft", "nftables")
	labtest.RequireTool(t, "ip", "iproute2")
	require.NoError(t, lab.UseToolbox())
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), []string{"failover", "--only", "blackhole-udp", "--watch", "15s", "--json"}, &out))
	var res struct{ Scenarios []failoverResult }
	require.NoError(t, json.Unmarshal(out.Bytes(), &res), out.String())
	require.Len(t, res.Scenarios, 1)
	require.Less(t, res.Scenarios[0].Gap, 15.0)
	require.Positive(t, res.Scenarios[0].Failovers)
}
