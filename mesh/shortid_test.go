package mesh

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

func startWithShortID(t *testing.T, c Config, id peer.ShortID) *running {
	r := start(t, withRecord(c, record.ShortID, []byte(id.String())))
	time.Sleep(10 * time.Second)
	return r
}

// The newcomer has the lowest name, with which it would win a collision.
func TestNewcomerLeavesShortIDToIncumbent(t *testing.T) {
	for _, targets := range [][]int{{2}, {3}, {2, 3}} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			incumbent := startWithShortID(t, inMemory(n, 2), 7)
			startWithShortID(t, inMemory(n, 3, 2), 8)
			newcomer := startWithShortID(t, inMemory(n, 1, targets...), 7)
			require.EqualValues(t, 7, incumbent.Status().ShortID)
			require.NotContains(t, []peer.ShortID{7, 8}, newcomer.Status().ShortID)
			seen := incumbent.topo.Entry(name(1))
			require.True(t, seen.HasShortID)
			require.Equal(t, newcomer.Status().ShortID, seen.ShortID)

			incumbent.stop()
			require.EqualValues(t, 7, startWithShortID(t, inMemory(n, 2, 3), 7).Status().ShortID, "after a restart")
		})
	}
}

func TestFirstPeerKeepsItsShortID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		first := startWithShortID(t, inMemory(n, 2), 7)
		require.NotEqualValues(t, 7, startWithShortID(t, inMemory(n, 1, 2), 7).Status().ShortID)
		require.EqualValues(t, 7, first.Status().ShortID)
	})
}

func TestWeaveNetNewcomerWinsShortIDByName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		incumbent := startWithShortID(t, inMemory(n, 2), 7)
		require.EqualValues(t, 7, startWithShortID(t, old(inMemory(n, 1, 2)), 7).Status().ShortID)
		require.NotEqualValues(t, 7, incumbent.Status().ShortID)
	})
}

func TestMalformedFreeShortID(t *testing.T) {
	for _, body := range [][]byte{{1}, {0x10, 0}} {
		_, err := parseFreeShortID(body)
		require.ErrorIs(t, err, reason.ErrMalformed)
	}
}
