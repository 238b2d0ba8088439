package driver

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGuardsPortsOfPreviousRun(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		guarded := map[uint16]bool{}
		r.start(func(c *Config) {
			c.Port, c.Guard = 7001, func(udp uint16) error { guarded[udp] = true; return nil }
		})
		require.Equal(t, map[uint16]bool{6784: true, 7001: true}, guarded)
	})
}
