package vswitch_test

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
		claimed := sw.Forwarder().Hooks().Floods.Claim(mac(all), floodsplit.NewHops(peerB), now)
		require.True(t, claimed)
		fast.links[1].Report(overlay.Event{Kind: overlay.OnHold, Err: errTest})

		require.NoError(t, port.Inject(ethernet(all, macA)))
		synctest.Wait()
		require.Equal(t, [2]int{1, 0}, sentBy(fast), "B must not lose the frame")
		require.Equal(t, [2]int{}, sentBy(second), "C must not get the frame twice")
	})
}

// B has just connected. This peer and C each know only their own link to B, so each floods B's frames to the other.
func TestFloodFromDownstreamIsNotFloodedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fast, _, _, _, _ := overDatapath(t, func(peer.Name, peer.Name) bool { return true })
		viaB, viaC := fast.links[0], fast.links[1]
		broadcast := []overlay.Frame{{Data: ethernet(all, macB), Src: peerB, Dst: peerA}}

		viaB.Receive(broadcast)
		require.Equal(t, [2]int{0, 1}, sentBy(fast))

		viaC.Receive(broadcast)
		require.Equal(t, [2]int{}, sentBy(fast))
	})
}
