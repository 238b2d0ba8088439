package main

import (
	"context"
	"fmt"
	"time"

	"github.com/overweave/overweave/internal/bench/stats"
)

const (
	fullHost = 500

	// Most of an idle daemon's work repeats within a minute, so a shorter window would depend on its
	// position. Separate windows of that length would take too long, so they overlap.
	idleWindow = time.Minute
	idleStep   = 10 * time.Second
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

// compareIdle watches all sites at the same time.
func compareIdle(ctx context.Context, t *table, sites []*denseSite) error {
	// New workloads send multicast reports for a while.
	if err := pause(ctx, settlePause-idleStep); err != nil {
		return err
	}

	const steps = int(idleWindow / idleStep)
	samples := make([][]idleSample, len(sites))
	for step := range steps + min(t.Rounds, slowRounds) {
		if err := pause(ctx, idleStep); err != nil {
			return err
		}

		for i, s := range sites {
			now, err := s.sampleIdle()
			if err != nil {
				return err
			}
			samples[i] = append(samples[i], now)
			if step >= steps {
				t.Modes[i].add(now.since(samples[i][step-steps]))
			}
		}
	}

	t.summarize()
	return nil
}

// An idleSample holds the counters of a daemon.
type idleSample struct {
	cpu       time.Duration
	bytes     uint64 // in both directions
	memoryMiB float64
}

func (s *denseSite) sampleIdle() (idleSample, error) {
	counters, err := s.traffic()
	if err != nil {
		return idleSample{}, err
	}

	memory, err := stats.MemoryMiB(s.measured.Pid, "VmRSS")
	return idleSample{s.cpu(), counters.TxBytes + counters.RxBytes, memory}, err
}

// since returns the idleFigures for the window that has begun with an earlier sample.
func (s idleSample) since(earlier idleSample) []float64 {
	percent := 100 * (s.cpu - earlier.cpu).Seconds() / idleWindow.Seconds()
	rate := float64(s.bytes-earlier.bytes) / idleWindow.Seconds()
	return []float64{percent, rate, s.memoryMiB}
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
