package detour

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

// wins returns how many of 2,000 trials a relay wins against a direct path of the same length.
func wins(directLoss, firstLoss, lastLoss float64) (n int) {
	random := rand.New(rand.NewPCG(1, 2))
	probe := func(q *overlay.Quality, loss float64) {
		for range 20 {
			q.Total.Probes++
			if random.Float64() < loss {
				q.Total.Lost++
			}
		}
	}

	const ms = time.Millisecond
	for range 2000 {
		now := time.Unix(0, 0)
		t := trial{began: now, challenger: 3}
		s := sample{
			current:    route{first: overlay.Quality{Base: 30 * ms}},
			challenger: route{via: 3, first: overlay.Quality{Base: 30 * ms}, last: overlay.Quality{Base: ms}},
		}

		v := undecided
		for v == undecided {
			now = now.Add(tickInterval)
			probe(&s.current.first, directLoss)
			probe(&s.challenger.first, firstLoss)
			probe(&s.challenger.last, lastLoss)
			v = t.judge(now, s, true)
		}
		if v == won {
			n++
		}
	}
	return n
}

func TestChanceWinsNoTrial(t *testing.T) {
	for _, loss := range []float64{0.01, 0.04, 0.1, 0.19, 0.5} {
		require.Zero(t, wins(loss, loss, 0), "loss on this host's uplink")
		require.Zero(t, wins(loss, 0, loss), "loss on the destination's uplink")
	}
}

func TestRealLossWinsTrials(t *testing.T) {
	require.Equal(t, 2000, wins(0.19, 0, 0))
	require.Greater(t, wins(0.06, 0, 0), 1800)
	require.Zero(t, wins(0.005, 0, 0))
}
