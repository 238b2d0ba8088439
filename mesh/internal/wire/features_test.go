package wire

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Release 0.9 takes these keys as proof of a data plane with fast failover.
func TestFailoverKeysNeedDeltasAndOverlays(t *testing.T) {
	for name, tt := range map[string]struct {
		features Features
		want     string
	}{
		"both":          {Features{Delta: true, Overlays: "sleeve2"}, "1"},
		"no data plane": {Features{Delta: true}, ""},
		"NoDeltas":      {Features{Overlays: "sleeve2"}, ""},
	} {
		m := tt.features.encode(2)
		require.Equal(t, tt.want, m["OverweaveFailover"], name)
		require.Equal(t, tt.want, m["OverweaveRestart"], name)
	}
}
