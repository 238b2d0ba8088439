package main

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// requireFaultTools puts the programs with which the scenarios cause faults into PATH, as main does.
func requireFaultTools(t *testing.T) {
	t.Helper()
	labtest.RequireTool(t, "nft", "nftables")
	labtest.RequireTool(t, "ip", "iproute2")
	require.NoError(t, toolbox.ExtendPath())
}

// TestFailoverBench runs one scenario on real hosts. The benchmark fails unless traffic resumes while the
// fault lasts. TestFailover in internal/rig/failovertest asserts how long that takes.
func TestFailoverBench(t *testing.T) {
	labtest.Require(t)
	requireFaultTools(t)
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), []string{"failover", "--only", "blackhole-udp", "--watch", "2s", "--json"}, &out))
	var res struct{ Scenarios []failoverResult }
	require.NoError(t, json.Unmarshal(out.Bytes(), &res), out.String())
	require.Len(t, res.Scenarios, 1)
	require.Positive(t, res.Scenarios[0].Failovers)
}

// TestRestartBench runs one restart. The benchmark fails unless pings and all kinds of lookups work afterwards.
func TestRestartBench(t *testing.T) {
	labtest.Require(t)
	labtest.Heavy(t)
	labtest.RequireTAP(t)
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), []string{"failover", "--only", "restart-kernel", "--watch", "1ms", "--json"}, &out))
	var res struct{ Scenarios []failoverResult }
	require.NoError(t, json.Unmarshal(out.Bytes(), &res), out.String())
	restart := res.Scenarios[0].Restart
	require.Equal(t, 1, restart.Restarts)
	require.Positive(t, restart.Frame)
	require.Positive(t, restart.Lookup)
}
