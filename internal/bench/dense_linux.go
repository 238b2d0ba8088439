package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/bench/stats"
)

// The layouts of the workloads. Except in layoutPlain, each group of workloads has a service with two
// backends, and the second host is the gateway of three routes.
const (
	layoutMany  = "many"  // a named network for each group
	layoutOne   = "one"   // one named network for all groups
	layoutPlain = "plain" // the default network
)

// The values of --rules.
const rulesShared, rulesUnique = "shared", "unique"

const (
	groupSize    = 10
	maxWorkloads = 1000 // a bridge has at most 1,023 ports
)

type denseOptions struct {
	layout            string
	gateway, password bool
	rules             string // empty for none
	plugins           string // the directory of the CNI plugins; empty skips the baseline
	idle              time.Duration
}

// denseCosts holds the costs of a daemon whose host has a number of workloads.
type denseCosts struct {
	Workloads                       int
	Overlay                         string
	AttachFirst, AttachLast, Detach comparedCost
	Restricted, Open                opCost  `json:",omitzero"` // attaches with and without access rules, in turns
	IdlePercent                     float64 // of a core
	ResidentMiB                     float64
	QueryMicros                     float64 // CPU time
	// Backend is zero in layoutPlain. The wall time of the removal ends when the last UDP flow has moved.
	Backend struct{ Add, Remove opCost } `json:",omitzero"`
	Restart opCost                       // the wall time ends when a workload reaches the other host
}

// opCost is the mean cost of an operation. The CPU time includes the work that follows, until the daemon is quiet.
type opCost struct{ Millis, CPUMillis float64 }

// comparedCost is the cost of an operation in the daemon, and in the CNI plugins bridge and host-local.
type comparedCost struct {
	Weaver opCost
	CNI    opCost `json:",omitzero"`
}

// runDense measures a real daemon on a host with many workloads.
func runDense(ctx context.Context, args []string, out io.Writer) error {
	var o denseOptions
	fs := newFlags("dense")
	sizes := fs.String("workloads", "50,500", fmt.Sprintf("numbers of workloads from %d to %d, separated by commas", 2*groupSize, maxWorkloads))
	fs.StringVar(&o.layout, "layout", layoutMany, "many (a network for each ten workloads), one (one network), or plain (no networks, services or routes)")
	fs.BoolVar(&o.gateway, "gateway", false, "give the workloads a default route, so that the host joins each network")
	fs.StringVar(&o.rules, "rules", "", "give each workload both lists of access rules: shared (by each ten workloads), or unique")
	fs.BoolVar(&o.password, "password", true, "encrypt the overlay")
	fs.StringVar(&o.plugins, "cni", "/usr/lib/cni", "directory of the CNI plugins bridge and host-local; empty skips this baseline")
	fs.DurationVar(&o.idle, "idle", 20*time.Second, "how long the idle daemon settles, and how long it is then measured")
	if err := fs.Parse(args); err != nil {
		return err
	}
	counts, err := o.check(*sizes)
	if err != nil {
		return fmt.Errorf("dense: %w", err)
	}
	if err := enterLab(); err != nil {
		return err
	}
	var results []denseCosts
	header := []string{"Layout " + o.layout}
	for _, count := range counts {
		r, err := measureDense(ctx, o, count)
		if err != nil {
			return fmt.Errorf("dense: %d workloads: %w", count, err)
		}
		results, header = append(results, r), append(header, fmt.Sprintf("%d workloads", count))
	}
	header[0] += ", " + results[0].Overlay
	return fs.reportRows(out, results, append(header, "Ratio"), denseRows(results))
}

// check validates the options, and returns the numbers of workloads in sizes.
func (o denseOptions) check(sizes string) (counts []int, err error) {
	switch {
	case !slices.Contains([]string{layoutMany, layoutOne, layoutPlain}, o.layout):
		return nil, fmt.Errorf("unknown layout %q (valid: many, one, plain)", o.layout)
	case !slices.Contains([]string{"", rulesShared, rulesUnique}, o.rules):
		return nil, fmt.Errorf("unknown --rules %q (valid: shared, unique)", o.rules)
	case o.idle <= 0:
		return nil, errors.New("--idle must be positive")
	}
	if _, err := os.Stat(filepath.Join(o.plugins, "bridge")); o.plugins != "" && err != nil {
		return nil, fmt.Errorf(`no CNI plugins in %s; install containernetworking-plugins, or pass --cni ""`, o.plugins)
	}
	for size := range strings.SplitSeq(sizes, ",") {
		count, err := strconv.Atoi(strings.TrimSpace(size))
		if err != nil || count < 2*groupSize || count > maxWorkloads {
			return nil, fmt.Errorf("invalid number of workloads %q (valid: %d to %d)", size, 2*groupSize, maxWorkloads)
		}
		counts = append(counts, count)
	}
	return counts, nil
}

func denseRows(results []denseCosts) (rows [][]string) {
	add := func(about string, figure func(denseCosts) float64) {
		if figure(results[0]) == 0 {
			return // not measured with these options
		}
		row := []string{about}
		for _, r := range results {
			row = append(row, fmt.Sprintf("%.2f", figure(r)))
		}
		rows = append(rows, append(row, fmt.Sprintf("%.1f", figure(results[len(results)-1])/figure(results[0]))))
	}
	compare := func(about string, cost func(denseCosts) comparedCost) {
		unit := func(about string, field func(opCost) float64) {
			add(about, func(r denseCosts) float64 { return field(cost(r).Weaver) })
			if cost(results[0]).CNI != (opCost{}) {
				add("- the CNI plugins", func(r denseCosts) float64 { return field(cost(r).CNI) })
				add("- ratio to the plugins", func(r denseCosts) float64 { return field(cost(r).Weaver) / field(cost(r).CNI) })
			}
		}
		unit(about+": time, ms", func(c opCost) float64 { return c.Millis })
		unit(about+": CPU time, ms", func(c opCost) float64 { return c.CPUMillis })
	}
	compare("Attach, first ten", func(r denseCosts) comparedCost { return r.AttachFirst })
	compare("Attach, last ten", func(r denseCosts) comparedCost { return r.AttachLast })
	add("Attach with rules: time, ms", func(r denseCosts) float64 { return r.Restricted.Millis })
	add("- without rules", func(r denseCosts) float64 { return r.Open.Millis })
	add("Attach with rules: CPU time, ms", func(r denseCosts) float64 { return r.Restricted.CPUMillis })
	add("- without rules", func(r denseCosts) float64 { return r.Open.CPUMillis })
	compare("Detach", func(r denseCosts) comparedCost { return r.Detach })
	add("Idle: CPU, % of a core", func(r denseCosts) float64 { return r.IdlePercent })
	add("Idle: memory, MiB", func(r denseCosts) float64 { return r.ResidentMiB })
	add("DNS query: CPU time, µs", func(r denseCosts) float64 { return r.QueryMicros })
	add("New backend: CPU time, ms", func(r denseCosts) float64 { return r.Backend.Add.CPUMillis })
	add("Removed backend: CPU time, ms", func(r denseCosts) float64 { return r.Backend.Remove.CPUMillis })
	add("Removed backend: until all UDP flows have moved, ms", func(r denseCosts) float64 { return r.Backend.Remove.Millis })
	add("Restart: until the other host answers, ms", func(r denseCosts) float64 { return r.Restart.Millis })
	add("Restart: CPU time until quiet, ms", func(r denseCosts) float64 { return r.Restart.CPUMillis })
	return rows
}

func measureDense(ctx context.Context, o denseOptions, count int) (r denseCosts, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*o.idle+setupTimeout+time.Duration(count)*time.Second)
	defer cancel()
	s := &denseSite{denseOptions: o}
	defer s.close(&err)
	if err := s.build(ctx, count); err != nil {
		return r, err
	}
	r.Workloads = count
	last := count - groupSize
	if r.AttachFirst, err = s.compare(ctx, 0, s.attach, "ADD"); err != nil {
		return r, err
	}
	for n := groupSize; n < last; n++ {
		_, errPlugins := s.runPlugins(ctx, "ADD", n)
		if err := errors.Join(errPlugins, s.attach(ctx, n)); err != nil {
			return r, err
		}
	}
	if r.AttachLast, err = s.compare(ctx, last, s.attach, "ADD"); err != nil {
		return r, err
	}
	if o.rules != "" {
		if r.Restricted, r.Open, err = s.measureRules(ctx, last); err != nil {
			return r, err
		}
	}
	if r.IdlePercent, err = s.measureIdle(ctx); err != nil {
		return r, err
	}
	if r.ResidentMiB, err = stats.MemoryMiB(s.measured.Pid, "VmRSS"); err != nil {
		return r, err
	}
	if r.Overlay, err = s.awaitOverlay(ctx); err != nil { // by now the best overlay
		return r, err
	}
	if r.QueryMicros, err = s.measureQueries(ctx); err != nil {
		return r, fmt.Errorf("DNS: %w", err)
	}
	if o.layout != layoutPlain {
		if r.Backend.Add, r.Backend.Remove, err = s.measureBackend(ctx); err != nil {
			return r, fmt.Errorf("change a backend: %w", err)
		}
	}
	if r.Restart, err = s.measureRestart(ctx); err != nil {
		return r, fmt.Errorf("restart: %w", err)
	}
	r.Detach, err = s.compare(ctx, last, s.detach, "DEL")
	return r, err
}
