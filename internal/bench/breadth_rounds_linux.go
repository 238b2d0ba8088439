package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/internal/bench/stats"
)

const (
	// shortWindow replaces quietWindow after an operation that leaves no delayed work.
	shortWindow = 40 * time.Millisecond
	// minRounds is the smallest number of rounds whose median omits an outlier.
	minRounds = 3
	// maxBackground is the share of a core above which a process is still busy with its set-up.
	maxBackground = 0.1
)

// A rowKind says how the cost of a row may grow.
type rowKind string

const (
	itemRow    rowKind = "item"    // an operation on one item, which may not grow beyond growthLimit
	listingRow rowKind = "listing" // an operation whose input or output grows with the size
	idleRow    rowKind = "idle"    // no operation; the cost is a share of a core
	peerRow    rowKind = "peer"    // an operation of another project, which is shown beside a row
)

// A row names something that is measured.
type row struct {
	Name string  `json:"name"`
	Kind rowKind `json:"kind"`
	Peer string  `json:"peer,omitempty"` // the name of the peerRow to compare with
}

func item(name string) row    { return row{Name: name, Kind: itemRow} }
func listing(name string) row { return row{Name: name, Kind: listingRow} }
func peerOp(name string) row  { return row{Name: name, Kind: peerRow} }

func (r row) beside(peer string) row {
	r.Peer = peer
	return r
}

// An action performs an operation, or a batch of equal operations.
type action func(context.Context) (effort, error)

// An effort is what an action has done outside the measured process.
type effort struct {
	ops    int
	client time.Duration // CPU time
}

// A step is an action and its row. A step with the zero row only prepares for other steps.
type step struct {
	row
	do action
}

// A cycle is a sequence of steps that leaves its subject as it was, so that it can be repeated.
type cycle struct {
	window time.Duration // see awaitQuiet
	steps  []step
}

// reads returns the cycle of a step that leaves no delayed work.
func reads(r row, do action) cycle { return cycle{shortWindow, []step{{r, do}}} }

// changes returns a cycle of steps that change their subject.
func changes(steps ...step) cycle { return cycle{quietWindow, steps} }

// A subject is a process that is measured at one size.
type subject interface {
	// about describes the size.
	about() string
	// cycles may be called before open, but the actions may not.
	cycles() []cycle
	open(context.Context) error
	// cpu returns the CPU time that the process has used so far.
	cpu() time.Duration
	close(*error)
}

type subjectMaker func(breadthInput) subject

// chosenCycles returns the indexes of the cycles that have a row which --only selects.
func (o *breadthOptions) chosenCycles(s subject) (indexes []int) {
	for i, c := range s.cycles() {
		if slices.ContainsFunc(c.steps, func(s step) bool { return o.selects(s.row) }) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func (o *breadthOptions) selects(r row) bool {
	return r.Name != "" && r.Kind != peerRow && o.only.MatchString(r.Name)
}

// A meter measures the steps of a subject.
type meter struct {
	subject
	turn       *sync.Mutex // shared by both sizes, so that their actions do not compete for the machine
	background float64     // the share of a core that the process uses without any operation
}

// measureSubject measures the chosen rows of a subject at both sizes, and adds them to the report.
func (o *breadthOptions) measureSubject(ctx context.Context, newSubject subjectMaker, report *breadthReport) (err error) {
	var turn sync.Mutex
	meters := [2]*meter{
		{subject: newSubject(breadthInput{o.seed, o.scale}), turn: &turn},
		{subject: newSubject(breadthInput{o.seed, o.scale * sizeRatio}), turn: &turn},
	}
	chosen := o.chosenCycles(meters[0])
	if len(chosen) == 0 {
		return nil
	}

	fmt.Fprintln(os.Stderr, "measuring", meters[1].about())
	defer meters[0].close(&err)
	defer meters[1].close(&err)
	err = atBothSizes(ctx, 5*setupTimeout, func(ctx context.Context, size int) error { return meters[size].prepare(ctx) })
	if err != nil {
		return fmt.Errorf("set up %s: %w", meters[1].about(), err)
	}

	report.Subjects = append(report.Subjects, [2]string{meters[0].about(), meters[1].about()})
	for _, i := range chosen {
		for _, r := range o.measureCycle(ctx, meters, [2]cycle{meters[0].cycles()[i], meters[1].cycles()[i]}) {
			// A step that has failed is always shown, because it keeps the later steps from running.
			measured := len(r.Rounds) > 0 && (o.selects(r.row) || r.Kind == peerRow)
			if measured || r.Failed != "" {
				report.Rows = append(report.Rows, r)
			}
		}
		if ctx.Err() != nil {
			break
		}
	}
	return nil
}

// atBothSizes calls f concurrently for the usual size, 0, and for the large size, 1.
func atBothSizes(ctx context.Context, timeout time.Duration, f func(ctx context.Context, size int) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var g errgroup.Group
	for size := range 2 {
		g.Go(func() error { return f(ctx, size) })
	}
	return g.Wait()
}

// measureCycle repeats a cycle, and returns a result for each step. It stops at the first failure.
func (o *breadthOptions) measureCycle(ctx context.Context, meters [2]*meter, cycles [2]cycle) []*breadthResult {
	var results []*breadthResult
	rounds := o.rounds
	for _, s := range cycles[0].steps {
		results = append(results, &breadthResult{row: s.row})
		if s.Kind == idleRow {
			rounds = 1
		}
	}

	// Each change waits for a long window, so more rounds would dominate the duration of a run.
	if cycles[0].window == quietWindow {
		rounds = (rounds + 1) / 2
	}

	var spent float64
	for round := range rounds {
		// An outlier hardly matters in a row that exceeds the budget many times over.
		budget := o.budget.Seconds()
		if (round >= minRounds && spent > budget) || spent > 3*budget {
			break
		}

		for i, r := range results {
			var costs [2]cpuCost
			err := atBothSizes(ctx, setupTimeout+o.idle, func(ctx context.Context, size int) (err error) {
				costs[size], err = meters[size].measure(ctx, cycles[size].steps[i], cycles[size].window, o.idle)
				return err
			})
			if err != nil {
				r.fail(err, results)
				return results
			}

			r.Rounds = append(r.Rounds, costs)
			spent += (costs[0].Total + costs[1].Total) / float64(len(results))
		}
	}
	return results
}

// prepare opens the subject, and measures its background.
func (m *meter) prepare(ctx context.Context) error {
	if err := m.open(ctx); err != nil {
		return err
	}

	// The process has settled when its share no longer falls. The median omits periodic work, as the
	// median of a row's rounds does.
	shares := make([]float64, 5)
	for previous := math.Inf(1); ; previous = m.background {
		for i := range shares {
			share, err := m.share(ctx, quietWindow/3)
			if err != nil {
				return err
			}
			shares[i] = share
		}

		m.background = stats.Median(shares)
		if m.background < maxBackground && m.background >= previous*3/4 {
			return nil
		}
	}
}

// foreground returns a clock of the CPU time that the process uses from now on, beyond a multiple of its background.
func (m *meter) foreground(multiple float64) func() time.Duration {
	began, before := time.Now(), m.cpu()
	return func() time.Duration {
		return m.cpu() - before - time.Duration(multiple*m.background*float64(time.Since(began)))
	}
}

// share returns the share of a core that the process uses during a period.
func (m *meter) share(ctx context.Context, period time.Duration) (float64, error) {
	began, before := time.Now(), m.cpu()
	err := pause(ctx, period)
	return (m.cpu() - before).Seconds() / time.Since(began).Seconds(), err
}

// measure returns the cost of one operation of a step, including the work that follows.
func (m *meter) measure(ctx context.Context, s step, window, idle time.Duration) (cpuCost, error) {
	if s.Kind == idleRow {
		share, err := m.share(ctx, idle)
		return cpuCost{Total: share, Process: share}, err
	}

	m.turn.Lock()
	used := m.foreground(1)
	done, err := s.do(ctx)
	m.turn.Unlock()
	if err != nil || done.ops == 0 {
		return cpuCost{}, err
	}

	// A peer that runs as a client leaves the measured process alone.
	ops := float64(done.ops)
	if s.Kind == peerRow && done.client > 0 {
		return cpuCost{Total: done.client.Seconds() / ops}, nil
	}

	// The background varies, so the test for quiet allows twice as much.
	err = awaitQuiet(ctx, m.foreground(2), window)
	process := max(0, used().Seconds())
	return cpuCost{Total: (process + done.client.Seconds()) / ops, Process: process / ops}, err
}
