package movable

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

func TestRestoredAddressStaysReservedUntilItsRecordHasSpread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus := gossiptest.New(gossiptest.Config{Delay: time.Millisecond})
		first, second := bus.Node(gossip.Member{Name: 1, UID: 1}), bus.Node(gossip.Member{Name: 2, UID: 2})
		restoring, err := Open(configOf(first, openStore(t, newRecord())))
		require.NoError(t, err)
		lagging, err := Open(configOf(second, openStore(t)))
		require.NoError(t, err)

		start(t, bus.Run, restoring.Run, lagging.shared.Run) // the second host does not merge records
		first.Start()
		second.Start()

		movable, kept := firstAddr.Addr(), firstAddr.Addr().Next()
		require.NoError(t, restoring.Expect(t.Context(), []netip.Addr{movable, kept}))
		restoring.StopExpecting(movable)
		restoring.StopExpecting(kept)

		time.Sleep(time.Second)
		require.Equal(t, []netip.Addr{movable}, lagging.Reserved())

		time.Sleep(2 * restoredLife)
		require.Empty(t, lagging.Reserved())
	})
}
