package neighbour

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

func TestThrottleRemembersFewSenders(t *testing.T) {
	var throttle Throttle
	now, most := time.Now(), 0
	for i := range 60_000 {
		sender := overlay.MAC{2, 0, 0, 0, byte(i >> 8), byte(i)}
		throttle.Allow(now, Message{Source: sender, Target: netip.AddrFrom4([4]byte{10, 0, 0, 1})})
		most = max(most, len(throttle.senders))
		now = now.Add(2 * time.Millisecond)
	}

	require.Less(t, most, 600)
}
