package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

// failoverResult is the outcome of one scenario.
type failoverResult struct {
	Scenario  string  `json:"scenario"`
	Overlay   string  `json:"overlay"`
	Gap       float64 `json:"gap_seconds"`
	Target    float64 `json:"target_seconds"`
	Failovers int     `json:"failovers"` // how often any daemon declared a path down

	Restart *restartResult `json:"restart,omitempty"` // Gap is then the longer of its two delays
}

type failoverOptions struct {
	watch    time.Duration // how long the measurement lasts
	shortcut string        // the value of the daemons' flag
	verbose  bool
	program  string // see mode
}

// runFailover measures how long traffic between two containers stops when something fails. Each
// scenario has its own hosts, which run the reference daemon in network namespaces.
func runFailover(ctx context.Context, args []string, out io.Writer) error {
	var o failoverOptions
	fs := newFlags("failover")
	all := slices.Concat(scenarios(), gatewayScenarios(), restartScenarios())
	only := fs.String("only", "", "comma-separated scenarios to run: "+strings.Join(namesOf(all), ", "))
	fs.DurationVar(&o.watch, "watch", 20*time.Second, "how long to watch the traffic after a fault")
	jobs := fs.Int("jobs", 1, "scenarios to run at the same time")
	fs.StringVar(&o.shortcut, "shortcut", "", "the daemons' --shortcut")
	fs.BoolVar(&o.verbose, "verbose", false, "print the logs of the daemons to standard error")
	kernel := fs.Bool("kernel", false, "use Open vSwitch and ESP, in a guest kernel if this kernel lacks them")
	if err := fs.Parse(args); err != nil {
		return err
	}
	chosen, err := choose("scenario", *only, all)
	if err != nil {
		return err
	}
	if *jobs < 1 || o.watch <= 0 {
		return errors.New("failover: --jobs and --watch must be positive")
	}
	if err := enterLab(stockFeatures(*kernel)...); err != nil {
		return err
	}
	results := make([]failoverResult, len(chosen))
	for _, alone := range []bool{false, true} {
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(*jobs)
		if alone {
			group.SetLimit(1)
		}
		for i, s := range chosen {
			if s.alone != alone {
				continue
			}
			group.Go(func() (err error) {
				results[i], err = measureFailover(ctx, s, o)
				if err != nil {
					return fmt.Errorf("%s: %w", s.name, err)
				}
				return nil
			})
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}
	header := []string{"scenario", "overlay", "longest gap", "target", "paths declared down"}
	restarts := slices.ContainsFunc(results, func(r failoverResult) bool { return r.Restart != nil })
	if restarts {
		header = append(header, "restarts", "frame delay", "lookup delay", "lost, duplicated or failed")
	}
	var rows [][]string
	for _, r := range results {
		row := []string{r.Scenario, r.Overlay, fmt.Sprintf("%.2f s", r.Gap), fmt.Sprintf("%g s", r.Target), strconv.Itoa(r.Failovers)}
		if s := r.Restart; s != nil {
			row = append(row, strconv.Itoa(s.Restarts), fmt.Sprintf("%.3f s", s.Frame), fmt.Sprintf("%.3f s", s.Lookup), strconv.Itoa(s.Flaws))
		} else if restarts {
			row = append(row, "-", "-", "-", "-")
		}
		rows = append(rows, row)
	}
	return fs.reportRows(out, map[string]any{"scenarios": results}, header, rows)
}

func measureFailover(ctx context.Context, s scenario, o failoverOptions) (r failoverResult, err error) {
	ctx, cancel := context.WithCancel(ctx)
	c := &site{scenario: s, failoverOptions: o, ctx: ctx}
	defer func() {
		cancel()
		c.close(new(error)) // the processes report only that they were killed
		var logs string
		for _, p := range c.children {
			logs += p.errs.String()
		}
		r.Failovers = strings.Count(logs, `"direct path changed" up=false`)
		if o.verbose {
			fmt.Fprintf(os.Stderr, "%s, measured from %s:\n%s", s.name, c.since.Format(time.StampMilli), logs)
		}
	}()
	c.build()
	if c.err != nil {
		return r, c.err
	}
	c.since = time.Now()
	s.fault(c)
	if c.result == 0 {
		c.sleep(o.watch)
		watched := time.Now()
		c.await("traffic to resume", func() bool { return c.ping.answeredSince(watched) })
		c.result = c.ping.longestGap(c.since)
	}
	return failoverResult{Scenario: s.name, Overlay: c.overlay, Gap: c.result.Seconds(), Target: cmp.Or(s.target, time.Second).Seconds(), Restart: c.restart}, c.err
}
