package repair

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestPace checks that failures are retried with increasing pauses, and that the rate of repairs is limited.
func TestPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var outcome error
		runs := 0
		r := NewLoop(slog.New(slog.DiscardHandler))
		r.Add("task", func(context.Context) ([]string, error) {
			runs++
			return []string{"something"}, outcome
		})
		count := func(within time.Duration) int {
			runs = 0
			for end := time.Now().Add(within); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
				r.Pass(t.Context(), time.Now())
			}
			return runs
		}
		require.Equal(t, repairBurst+1, count(time.Second), "a burst")
		require.InDelta(t, 12, count(time.Minute), 1, "then one each lastPause")

		outcome = errors.New("no")
		time.Sleep(time.Hour)
		require.InDelta(t, 4, count(time.Second), 1, "after 100, 200 and 400 ms")
		require.InDelta(t, 13, count(time.Minute), 2)
		_, faults := r.Status()
		require.Equal(t, []string{"no"}, faults)
		outcome = nil
		time.Sleep(time.Hour)
		r.Pass(t.Context(), time.Now())
		_, faults = r.Status()
		require.Empty(t, faults)
	})
}

// addPorts adds a group whose tasks return the given results, and count their runs.
func addPorts(l *Loop, results map[string]error, runs map[string]int) *Group {
	return l.AddGroup("port", func() []string { return slices.Collect(maps.Keys(results)) }, func(name string) Task {
		if _, exists := results[name]; !exists {
			return nil
		}
		return func(context.Context) ([]string, error) { runs[name]++; return nil, results[name] }
	})
}

func TestPassRunsOnlyMarkedObjects(t *testing.T) {
	l := NewLoop(slog.New(slog.DiscardHandler))
	results, runs := map[string]error{"a": nil, "b": nil, "c": nil}, map[string]int{}
	g, start := addPorts(l, results, runs), time.Now()
	pass := func(after time.Duration) []string {
		clear(runs)
		l.Pass(t.Context(), start.Add(after))
		return slices.Sorted(maps.Keys(runs))
	}
	require.Equal(t, []string{"a", "b", "c"}, pass(0), "the first pass is a sweep")
	require.Empty(t, pass(time.Second))
	results["b"] = errors.New("no")
	g.Mark("b")
	g.Mark("unknown")
	require.Equal(t, []string{"b"}, pass(2*time.Second))
	results["b"] = nil
	require.Equal(t, []string{"b"}, pass(3*time.Second), "a retry needs no mark")
	require.Empty(t, pass(4*time.Second))
	require.Equal(t, []string{"a", "b", "c"}, pass(Interval), "other passes do not postpone the sweep")
}

func TestSweepsTakeTurns(t *testing.T) {
	l := NewLoop(slog.New(slog.DiscardHandler))
	results, runs := map[string]error{}, map[string]int{}
	for i := range 2*sweepBudget + 1 {
		results[strconv.Itoa(i)] = nil
	}
	addPorts(l, results, runs)
	now := time.Now()
	l.Pass(t.Context(), now)
	require.Len(t, runs, len(results), "the first pass covers everything")
	clear(runs)
	for _, covered := range []int{sweepBudget, 2 * sweepBudget, len(results)} {
		now = now.Add(Interval)
		l.Pass(t.Context(), now)
		require.Len(t, runs, covered)
	}
}

func TestFaultBelongsToOneObject(t *testing.T) {
	l := NewLoop(slog.New(slog.DiscardHandler))
	results := map[string]error{"broken": errors.New("no"), "healthy": nil}
	runs := map[string]int{}
	g := addPorts(l, results, runs)
	now := time.Now()
	for range 10 {
		g.MarkAll()
		l.Pass(t.Context(), now)
	}
	require.Equal(t, map[string]int{"broken": 1, "healthy": 10}, runs)
	_, faults := l.Status()
	require.Equal(t, []string{"no"}, faults)

	delete(results, "broken")
	require.Equal(t, now.Add(Interval), l.Pass(t.Context(), now), "no retry is due")
	_, faults = l.Status()
	require.Empty(t, faults)
}

// TestRecoveryTime damages an object for long enough to exhaust its rate of repairs and its retries. After the
// last fault, Run must repair it within five seconds, or within 15 seconds if the kernel sends no notification.
func TestRecoveryTime(t *testing.T) {
	for name, tt := range map[string]struct {
		failure error // of the task during the faults
		silent  bool
		limit   time.Duration
	}{
		"repeated damage": {limit: 5100 * time.Millisecond},
		"failing repairs": {failure: errors.New("no"), limit: 5100 * time.Millisecond},
		"no notification": {silent: true, limit: 15 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var damaged atomic.Bool
				lastFault := time.Now().Add(5*time.Minute + time.Second)
				l := NewLoop(slog.New(slog.DiscardHandler))
				l.Add("bridge", func(context.Context) ([]string, error) {
					if tt.failure != nil && time.Now().Before(lastFault) {
						return nil, tt.failure
					}
					if damaged.Swap(false) {
						return []string{"created"}, nil
					}
					return nil, nil
				})
				go func() { _ = l.Run(t.Context()) }()

				for !time.Now().After(lastFault) {
					damaged.Store(true)
					if !tt.silent {
						l.Poke()
					}
					time.Sleep(100 * time.Millisecond)
				}

				time.Sleep(time.Until(lastFault.Add(tt.limit)))
				require.False(t, damaged.Load())
			})
		})
	}
}
