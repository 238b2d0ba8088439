package ipam

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/wire"
)

// TestFirstRingAfterLongWait: a voter that receives the first ring after so long that its ranges may have been reclaimed is
// fenced before it allocates.
func TestFirstRingAfterLongWait(t *testing.T) {
	for after, fences := range map[time.Duration]bool{time.Minute: false, 13 * time.Hour: true} {
		a, b := actor(t, 1, "10.32.0.0/24", Consensus(3)), actor(t, 2, "10.32.0.0/24", Consensus(3))
		a.start(testTime)
		b.start(testTime)
		now := testTime.Add(20 * time.Hour)
		a.tick(now)
		tells := func(from, to *core) {
			s, err := new(wire.Gob).DecodeState(new(wire.Gob).EncodeState(from.gossiped()))
			require.NoError(t, err)
			require.NoError(t, to.receive(from.self, s, now))
		}
		b.boot.startVote(now)
		for range 2 {
			tells(b, a)
			tells(a, b)
		}
		require.True(t, b.hasRing())
		require.False(t, a.hasRing())
		require.NotEmpty(t, b.ring.Owned(a.self))
		now = now.Add(after)
		tells(b, a)
		require.NotEmpty(t, a.ring.Owned(a.self))
		require.Equal(t, fences, a.liveness.Fenced(), "%v", after)
		_, w, err := a.requests.allocate("x", a.subnet, Preference{}, now)
		require.NoError(t, err)
		require.Equal(t, fences, w != nil)
	}
}
