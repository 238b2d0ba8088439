package overlay_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// The kernel has sent a frame to C and left B to the switch. Both peers change their links before the
// switch reads the frame.
func TestFloodFromPortGoesToClaimedHops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fast, second, _, port, sw := overDatapath(t, func(peer.Name, peer.Name) bool { return true })
		claimed := floodsplit.Of(sw.Forwarder()).Claim(mac(all), floodsplit.NewHops(peerB), now)
		require.True(t, claimed)
		fast.links[1].Report(overlay.Event{Kind: overlay.OnHold, Err: errTest})

		require.NoError(t, port.Inject(ethernet(all, macA)))
		synctest.Wait()
		require.Equal(t, [2]int{1, 0}, sentBy(fast), "B must not lose the frame")
		require.Equal(t, [2]int{}, sentBy(second), "C must not get the frame twice")
	})
}
