package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/internal/bench/stats"
)

const (
	fullHost = 500

	// A shorter window would contain the daemon's periodic work only by chance. The rounds are
	// therefore limited to the fewest that allow a verdict.
	idleWindow    = gossipCycle
	maxIdleRounds = 6
)

var (
	idleFigures = []figure{
		{name: "idle CPU", unit: "% of a core", smaller: true},
		{name: "idle traffic", unit: "B/s", smaller: true},
		{name: "idle memory", unit: "MiB", smaller: true},
	}
	changeFigures = []figure{
		{name: "attach", unit: "CPU ms", smaller: true},
		{name: "detach", unit: "CPU ms", smaller: true},
	}
)

// compareFullHosts fills a host for each version. It measures the idle hosts first, and then replaces
// one of their workloads in each round.
func compareFullHosts(ctx context.Context, o *options, versions []mode) (t *table, err error) {
	var sites []*denseSite
	for _, v := range versions {
		s := &denseSite{pair: pair{mode: v}, denseOptions: denseOptions{layout: layoutMany, password: true}}
		defer s.close(&err)
		if err := s.fill(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", v.name, err)
		}
		sites = append(sites, s)
	}

	t = o.newTable(idleFigures, versions...)
	if err := compareIdle(ctx, t, sites); err != nil {
		return nil, err
	}

	changes := o.newTable(changeFigures, versions...)
	err = changes.fill(ctx, func(version int) ([]float64, error) { return sites[version].replaceLast(ctx) })
	t.extend(changes)
	return t, err
}

// fill builds the site, and attaches all its workloads.
func (s *denseSite) fill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout+fullHost*time.Second)
	defer cancel()

	if err := s.build(ctx, fullHost); err != nil {
		return err
	}
	for n := range fullHost {
		if err := s.attach(ctx, n); err != nil {
			return err
		}
	}
	return s.reach(ctx)
}

// compareIdle watches all sites during the same windows.
func compareIdle(ctx context.Context, t *table, sites []*denseSite) error {
	// New workloads send multicast reports for a while.
	if err := pause(ctx, settlePause); err != nil {
		return err
	}

	for range min(t.Rounds, maxIdleRounds) {
		var watching errgroup.Group
		for i, s := range sites {
			watching.Go(func() error {
				values, err := s.watchIdle(ctx)
				t.Modes[i].add(values)
				return err
			})
		}
		if err := watching.Wait(); err != nil {
			return err
		}
	}

	t.summarize()
	return nil
}

// watchIdle returns the idleFigures for one window.
func (s *denseSite) watchIdle(ctx context.Context) ([]float64, error) {
	cpu := s.cpu()
	before, errBefore := s.traffic()
	errPause := pause(ctx, idleWindow)
	after, errAfter := s.traffic()
	memory, errMemory := stats.MemoryMiB(s.measured.Pid, "VmRSS")
	if err := errors.Join(errBefore, errPause, errAfter, errMemory); err != nil {
		return nil, err
	}

	percent := 100 * (s.cpu() - cpu).Seconds() / idleWindow.Seconds()
	bytes := after.TxBytes + after.RxBytes - before.TxBytes - before.RxBytes
	return []float64{percent, float64(bytes) / idleWindow.Seconds(), memory}, nil
}

// replaceLast detaches a workload, attaches it again, and returns the changeFigures.
func (s *denseSite) replaceLast(ctx context.Context) ([]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()

	const last = fullHost - 1
	if err := s.awaitQuiet(ctx); err != nil {
		return nil, err
	}
	detach, err := s.measure(ctx, func() error { return s.detach(ctx, last) })
	if err != nil {
		return nil, err
	}

	attach, err := s.measure(ctx, func() error { return s.attach(ctx, last) })
	return []float64{attach.CPUMillis, detach.CPUMillis}, err
}
