package simulation

import (
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/ordinary"
)

var logs = flag.Bool("logs", false, "print the daemons' logs after each ordinary day")

const (
	// frameInterval is short enough to keep the links of a conversation busy.
	frameInterval = quietTicks * tick
	// lanDelay is how long a packet takes from one host to another.
	lanDelay = time.Millisecond
	// statusInterval is how often the operator's monitoring reads the problems.
	statusInterval = 10 * time.Second
)

// A day plays one case of an ordinary day on the hosts of the simulation. It records every call,
// frame and problem, and never consults the exceptions. See docs/design/ordinary-days.md.
type day struct {
	*ordinary.Case
	t *testing.T
	s *simulation

	// mode applies to the hosts that are added next. The default is ModeBridge, because an idle simulated
	// Open vSwitch costs several times as much CPU time.
	mode hostnet.Mode
	// patience is how long a call may take before it counts as failed. It exceeds every budget.
	patience time.Duration

	over      chan struct{}
	clockwork sync.WaitGroup
	firstFlow sync.Once
}

// playDay runs a script as a subtest. The script begins without hosts.
func playDay(t *testing.T, story ordinary.Story, name string, script func(*day)) {
	labtest.Heavy(t)
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		c := ordinary.Begin(t, story, name)

		synctest.Test(t, func(t *testing.T) {
			s := newSimulation(t, layout{delay: lanDelay, password: "a password for an ordinary day"})
			d := &day{Case: c, t: t, s: s, mode: hostnet.ModeBridge, patience: 90 * time.Second, over: make(chan struct{})}
			defer d.end()
			script(d)
		})
	})
}

// every calls f at an interval until the day ends.
func (d *day) every(interval time.Duration, f func()) {
	d.clockwork.Go(func() {
		ticks := time.Tick(interval)
		for {
			select {
			case <-d.over:
				return
			case <-ticks:
				f()
			}
		}
	})
}

// monitor records the problems and warnings of some hosts from now on, whenever their daemons run.
func (d *day) monitor(machines ...*machine) {
	for _, m := range machines {
		most := -1
		d.every(statusInterval, func() {
			shown := m.problems()
			if len(shown) <= most {
				return
			}

			// A host that joins causes some problems for a few round trips. Only chance would reveal them.
			time.Sleep(time.Second)
			if later := m.problems(); len(later) < len(shown) {
				shown = later
			}

			most = max(most, len(shown))
			d.Problems(d.event("%s", m), shown)
		})
	}
}

// problems returns the problems and warnings that the host shows.
func (m *machine) problems() []string {
	n := m.Node()
	if n == nil {
		return nil
	}

	status := n.Status()
	return slices.Concat(status.Problems, status.Warnings)
}

// event describes something that happens now, so that it can be found in the logs.
func (d *day) event(format string, args ...any) string {
	return fmt.Sprintf(format, args...) + " at " + d.s.history.clock(time.Now())
}

// end stops the clockwork and records the frames. The promises that have no budget, such as unique
// addresses, fail the test directly.
func (d *day) end() {
	close(d.over)
	d.clockwork.Wait()
	d.s.traffic.inspect(d.recordFrames)
	d.s.checkAddresses()

	h := d.s.history
	if report := h.report(); report != "" {
		d.t.Error(report)
	}

	if *logs {
		h.mu.Lock()
		defer h.mu.Unlock()
		d.t.Log("\n" + h.format(h.logs))
	}
}

// recordFrames records the loss or the delay of each frame in the conversations.
func (d *day) recordFrames() {
	for _, f := range d.s.traffic.frames {
		// The last frame of a flow may still have been on its way when a workload stopped.
		if f.flow == nil || f.sent.Equal(f.lastRan) {
			continue
		}

		what := fmt.Sprintf("the frame from %s to %s at %s", f.from, f.to, d.s.history.clock(f.sent))
		d.Frames(what, 1, len(f.receivers))
		if f.wasDelivered() {
			d.Waited(what, f.arrived.Sub(f.sent))
		}
	}
}
