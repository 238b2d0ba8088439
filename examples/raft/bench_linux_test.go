package main

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

const (
	// Many short rounds, in which the contenders take turns, cancel out other load on the machine.
	rounds    = 41
	roundTime = 100 * time.Millisecond
	// catchUpLimit exceeds the transport's timeout, after which Raft dials again.
	catchUpLimit = timeout + 2*time.Second
)

// BenchmarkWrites compares the rate of committed writes over the mesh and over TLS. It reports the
// median rates, and the quartiles of the rounds' ratios. It ignores b.N.
func BenchmarkWrites(b *testing.B) {
	for _, load := range []struct {
		log           medium
		writers, size int
	}{
		{disk, 1, 100},
		{disk, 64, 100},
		{memory, 1, 100},
		{memory, 8, 100},
		{memory, 64, 100},
		{memory, 8, 4096},
	} {
		b.Run(fmt.Sprintf("log=%s/writers=%d/bytes=%d", load.log, load.writers, load.size), func(b *testing.B) {
			groups := [2]group{
				startGroup(b, overTLS(b, newNetwork(), false), load.log),
				startGroup(b, overMesh(b, newNetwork(), false), load.log),
			}

			var rates [2][]float64
			var ratios []float64
			for round := range rounds {
				for turn := range groups {
					i := (round + turn) % 2
					rates[i] = append(rates[i], groups[i].writeRate(b, load.writers, load.size))
				}
				ratios = append(ratios, rates[1][round]/rates[0][round])
			}

			b.ReportMetric(0, "ns/op")
			b.ReportMetric(quartile(rates[0], 2), "tls-writes/s")
			b.ReportMetric(quartile(rates[1], 2), "mesh-writes/s")
			b.ReportMetric(quartile(ratios, 2), "ratio")
			b.ReportMetric(quartile(ratios, 1), "ratio-p25")
			b.ReportMetric(quartile(ratios, 3), "ratio-p75")
		})
	}
}

func quartile(values []float64, n int) float64 {
	return slices.Sorted(slices.Values(values))[n*(len(values)-1)/4]
}

func logEntry(size int) []byte {
	return command{op: opPut, key: "key", value: make([]byte, size)}.encode()
}

// writeRate runs one round, and returns the writes per second.
func (g group) writeRate(b *testing.B, writers, size int) float64 {
	leader := g[g.settle(b)]
	entry := logEntry(size)

	var writes atomic.Int64
	var running errgroup.Group
	began := time.Now()
	for range writers {
		running.Go(func() error {
			for time.Since(began) < roundTime {
				if err := leader.Apply(entry, timeout).Error(); err != nil {
					return err
				}
				writes.Add(1)
			}
			return nil
		})
	}
	require.NoError(b, running.Wait())
	rate := float64(writes.Load()) / time.Since(began).Seconds()

	// A follower that lags behind must not take CPU time from the other contender's turn.
	g.settle(b)
	return rate
}

// BenchmarkCutLink cuts the link between the leader and a follower, and then keeps writing. It reports when
// the follower applies the first of these writes, or +Inf if catchUpLimit passes first. It ignores b.N.
func BenchmarkCutLink(b *testing.B) {
	for _, f := range []fault{silent, reset} {
		b.Run(string(f)+"/tls", func(b *testing.B) { measureCut(b, overTLS, f) })
		b.Run(string(f)+"/mesh", func(b *testing.B) { measureCut(b, overMesh, f) })
	}
}

func measureCut(b *testing.B, connect contender, f fault) {
	n := newNetwork()
	g := startGroup(b, connect(b, n, true), disk)
	g.writeRate(b, 1, 100)
	i := g.settle(b)
	leader, follower := g[i], g[(i+1)%3]
	term, index := leader.CurrentTerm(), leader.LastIndex()

	require.NotZero(b, n.cut(i, (i+1)%3, f))
	catchUp := math.Inf(1)
	failed := 0
	for began := time.Now(); time.Since(began) < catchUpLimit; time.Sleep(5 * time.Millisecond) {
		if leader.Apply(logEntry(100), timeout).Error() != nil {
			failed++
		}
		if follower.AppliedIndex() > index {
			catchUp = time.Since(began).Seconds()
			break
		}
	}

	b.ReportMetric(0, "ns/op")
	b.ReportMetric(catchUp, "s-to-catch-up")
	b.ReportMetric(float64(failed), "failed-writes")
	b.ReportMetric(float64(leader.CurrentTerm()-term), "elections")
}
