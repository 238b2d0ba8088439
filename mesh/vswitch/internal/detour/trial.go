package detour

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// A relay has to be better for minTrial before frames leave a direct path, and has to be better in the
	// last lastingTicks of that time too. A burst of losses is over by then.
	minTrial     = 8 * time.Second
	lastingTicks = 4
	// maxTrial is enough to prove a loss of 2 % in each direction.
	maxTrial = 30 * time.Second
)

// A trial compares the route in use with one challenger, while all their links are probed quickly.
//
// Only the probes of the same seconds count. Loss on the uplink of either host then shows on both routes,
// although the links to the relay have been idle and have hardly noticed that loss so far.
type trial struct {
	began      time.Time
	current    peer.Name // the relay in use, or zero
	challenger peer.Name
	samples    []sample // one for each tick
}

// A sample is the state of both routes at one tick.
type sample struct{ current, challenger route }

// A verdict is the result of a tick of a trial.
type verdict uint8

const (
	undecided verdict = iota
	won
	lost
	void // the conditions have changed, so the trial says nothing
)

// judge adds a sample. fresh tells whether the relays have reported since the trial began.
func (t *trial) judge(now time.Time, s sample, fresh bool) verdict {
	elapsed := now.Sub(t.began)
	switch {
	case s.current.congested():
		return void
	case elapsed >= maxTrial, !fresh && elapsed >= minTrial:
		return lost
	case !fresh:
		return undecided
	}

	t.samples = append(t.samples, s)
	first := t.samples[0]
	if s.current.restartedSince(first.current) || s.challenger.restartedSince(first.challenger) {
		return void
	}

	current, challenger := s.since(first)
	lateCurrent, lateChallenger := s.since(t.samples[max(0, len(t.samples)-1-lastingTicks)])
	lasting := elapsed >= minTrial && lateChallenger.seemsBetter(lateCurrent)

	switch {
	case challenger.isBetter(current) && (lasting || t.current != 0):
		return won
	case elapsed >= minTrial && !challenger.seemsBetter(current):
		return lost
	}
	return undecided
}

func (s sample) since(earlier sample) (current, challenger estimate) {
	return s.current.since(earlier.current), s.challenger.since(earlier.challenger)
}
