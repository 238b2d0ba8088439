package backoff

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLoopsShareTicks(t *testing.T) {
	const ms = time.Millisecond
	for _, elapsed := range []time.Duration{9000 * ms, 9001 * ms, 9999 * ms} {
		for _, interval := range []time.Duration{time.Second, 2 * time.Second, 5 * time.Second} {
			require.Equal(t, 10*time.Second, elapsed+untilTick(elapsed, interval))
		}
	}
}
