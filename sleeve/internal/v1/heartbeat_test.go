package v1

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
)

// A lost first heartbeat must not add half a second to a restart.
func TestFirstHeartbeatsAreRepeatedSoon(t *testing.T) {
	m := newMachine(overlay.Params{Outbound: true, RemoteAddr: linktest.AddrA}, 0)
	start := time.Now()
	m.confirm(start)
	var sent []int64
	for now := start; len(sent) < 8; now = m.next() {
		m.tick(now)
		require.Equal(t, []action{{kind: sendHeartbeat}}, m.take(nil))
		sent = append(sent, now.Sub(start).Milliseconds())
	}
	require.Equal(t, []int64{0, 25, 75, 175, 375, 775, 1275, 1775}, sent)
}
