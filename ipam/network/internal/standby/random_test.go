package standby

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// randomEdits may contradict each other, as the sources of evidence do for a moment. The cluster always has
// a witness.
var randomEdits = []func(*world){
	recovers, recovers, recovers, dies, dies, dies, pathFails, pathReturns, silent, leaves, restarts, ends,
	returning, stopping, suspect, present, detached, forwarding, echoes,
	responds(ms), responds(140 * ms), responds(400 * ms), responds(refused),
	witnesses(ms), witnesses(300*ms, refused), witnesses(never), witnesses(refused, refused, refused),
}

// A period is a time in which the world did not change.
type period struct {
	world
	from, to time.Duration
}

// play makes random changes to a healthy world. It calls check at each takeover, with the history so far.
func play(seed uint64, check func(*driver, []period)) *driver {
	dice := rand.New(rand.NewPCG(seed, 0))
	d := newDriver(healthy())

	var history []period
	d.onTakeover = func() { check(d, history) }
	for range 60 {
		limit := []int{30, 300, 3000}[dice.IntN(3)]
		end := d.now + time.Duration(1+dice.IntN(limit))*ms
		history = append(history, period{d.world, d.now, end})
		d.runUntil(end)

		d.change(randomEdits[dice.IntN(len(randomEdits))])
	}

	d.onTakeover = nil
	return d
}

func TestRandomTakeoversAreJustified(t *testing.T) {
	takeovers := 0
	for seed := range uint64(500) {
		play(seed, func(d *driver, history []period) {
			takeovers++
			require.False(t, d.responded(false), "seed %d: the gateway has responded", seed)
			require.True(t, d.responded(true), "seed %d: no witness has responded", seed)
			require.GreaterOrEqual(t, d.now-d.calls[0].sent, 150*ms, "seed %d: the round was too short", seed)

			require.False(t, d.Presence.OutlivesDaemon() || d.Returning, "seed %d: the gateway forwards", seed)
			require.False(t, d.Direct && d.isReachable(), "seed %d: the gateway is back", seed)
			require.False(t, d.Stopping, "seed %d: the standby is stopping", seed)

			// The standby is sure to notice a period that outlasts the longest round and its pause.
			wasJustSeen := func(p period) bool {
				return p.Direct && p.isReachable() && p.to-p.from > 1025*ms && d.now-p.to < 2*time.Second-25*ms
			}
			if d.Ended || !d.isMember() {
				require.False(t, slices.ContainsFunc(history, wasJustSeen), "seed %d: no time for a restart", seed)
			}
		})
	}
	require.Greater(t, takeovers, 1000, "the changes are too harmless")
}

// Whatever has happened before, a standby replaces a dead gateway in time.
func TestRandomHistoryDelaysNoTakeover(t *testing.T) {
	const rounds = 2 * 175 * ms // one round may just miss the end of a wait

	for _, tt := range []struct {
		name  string
		calm  time.Duration // how long everything works before the failure
		fault []func(*world)
		limit time.Duration
	}{
		{"power failure", 1100 * ms, []func(*world){dies}, 150 * ms},
		{"failed path", 1100 * ms, []func(*world){pathFails, silent}, 175 * ms},
		{"stopped daemon", 1100 * ms, []func(*world){dies, ends, leaves}, 2*time.Second + rounds},
		{"failure amid other faults", 0, []func(*world){dies}, time.Second + 5*time.Second + rounds},
	} {
		for seed := range uint64(500) {
			d := play(seed, func(*driver, []period) {})
			d.change(recovers)
			d.runUntil(d.now + tt.calm)

			d.takeovers = nil
			d.change(tt.fault...)
			d.runUntil(d.now + tt.limit + 1)
			require.NotEmpty(t, d.takeovers, "%s, seed %d", tt.name, seed)
		}
	}
}
