package repair

import (
	"context"
	"errors"
	"log/slog"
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

func TestFaultBelongsToOneObject(t *testing.T) {
	l := NewLoop(slog.New(slog.DiscardHandler))
	results := map[string]error{"broken": errors.New("no"), "healthy": nil}
	runs := map[string]int{}
	l.AddEach("port", func(yield func(string, Task) bool) {
		for name, err := range results {
			yield(name, func(context.Context) ([]string, error) { runs[name]++; return nil, err })
		}
	})
	now := time.Now()
	for range 10 {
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
