package simulation

import (
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const (
	rounds = 4

	// The faults and operations of a round begin within this time, so that they often overlap.
	roundSpread = 1500 * time.Millisecond
)

// Run simulates the cluster of a seed. It returns "" if all checks pass, and otherwise a report with the
// violations and the history that led to them.
//
// A seed repeats the cluster, the operations and the faults, but not the order in which goroutines run.
func Run(t *testing.T, seed uint64) (report string) {
	random := dice{rand.New(rand.NewPCG(seed, 0))}
	return play(t, chooseLayout(random.fork()), func(s *simulation) { s.run(random) })
}

// play runs a script once a cluster has formed, and returns the report.
func play(t *testing.T, l layout, script func(*simulation)) (report string) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, l)

		stop := s.startClockwork()
		s.await("the cluster forms", s.degradedPaths)
		script(s)
		stop()

		report = s.history.report()
	})
	return report
}

func (s *simulation) run(random dice) {
	s.populate(random.fork())
	s.settle()

	for round := 1; round <= rounds && !s.history.failed(); round++ {
		s.history.note("round %d", round)
		s.playRound(random.fork())
		s.settle()
	}

	if !s.history.failed() {
		s.checkEnd()
	}
}

// playRound causes a few faults and operations, and returns when all faults have been repaired. Each has its
// own goroutine and its own dice, so that the scheduler does not change what the seed chooses.
func (s *simulation) playRound(random dice) {
	s.timeline.beginRound()
	focus := s.chooseFocus(random.fork())

	for _, h := range hindrances {
		if random.chance(h.chance) {
			defer h.begin(s, s.newScene(random.fork(), focus))()
		}
	}

	var running sync.WaitGroup
	start := func(a action[*simulation]) {
		offset := random.duration(roundSpread)
		if random.chance(0.3) {
			offset = 0 // as in an upgrade of all hosts at once
		}

		sc := s.newScene(random.fork(), focus)
		running.Go(func() {
			time.Sleep(offset)
			a.run(s, sc)
		})
	}
	for range pick(random, []int{1, 1, 2, 2, 3}) {
		start(pickAction(random, faults))
	}
	for range random.IntN(4) {
		start(pickAction(random, operations))
	}
	running.Wait()

	// The hindrances last into the recovery, when messages matter most.
	time.Sleep(time.Second)
}

// startClockwork sends the workloads' frames and runs the continuous checks, until stop is called.
func (s *simulation) startClockwork() (stop func()) {
	done := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		ticks := time.Tick(tick)
		for n := 0; ; n++ {
			select {
			case <-done:
				return
			case <-ticks:
			}

			s.watchGateways()
			if n%quietTicks == 0 || s.timeline.isEventful() {
				s.traffic.send()
			}
		}
	})

	return func() {
		close(done)
		running.Wait()
	}
}
