package main

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestUplinkBench runs the measurement once, too briefly for a keepalive to be sent.
func TestUplinkBench(t *testing.T) {
	labtest.Heavy(t)
	labtest.Require(t)
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), []string{"uplink", "--hosts", "3", "--seconds", "2", "--json"}, &out))

	var res table
	require.NoError(t, json.Unmarshal(out.Bytes(), &res), out.String())
	require.Len(t, res.Modes, 4)
	for _, m := range res.Modes {
		require.GreaterOrEqual(t, m.Figures[1].Median, modemRTT.Seconds()*1000, "%s: the pings must cross the modem", m.Mode)
		require.Positive(t, m.Figures[2].Median, m.Mode)
	}
	require.Positive(t, res.Modes[1].Figures[0].Median, "the daemon's idle traffic must be counted")
}
