package loop

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestDoRunsEveryCallOnce races callers against the start and the end of Run.
func TestDoRunsEveryCallOnce(t *testing.T) {
	l, count := New(), 0
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 500 {
				<-l.Do(func() {
					switch count++; count {
					case 1000:
						wg.Go(func() { l.Run(ctx) })
					case 3000:
						stop()
					}
				})
			}
		})
	}
	wg.Wait()
	stop()
	require.Equal(t, 4000, count)
}

func TestDoFromTheLoop(t *testing.T) {
	l := New()
	var order []string
	<-l.Do(func() {
		l.Do(func() { order = append(order, "inner") })
		order = append(order, "outer")
	})
	require.Equal(t, []string{"outer", "inner"}, order)
}

func TestTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, start := New(), time.Now()
		var ran []time.Duration
		task := &Task{Run: func(now time.Time) { ran = append(ran, now.Sub(start)) }}
		go l.Run(t.Context(), task)
		for _, after := range []time.Duration{3, 1, 2} {
			<-l.Do(func() { task.Schedule(start.Add(after * time.Second)) })
		}
		time.Sleep(5 * time.Second)
		<-l.Do(func() { task.Throttle(10 * time.Second) })
		time.Sleep(time.Minute)
		<-l.Do(func() {})
		require.Equal(t, []time.Duration{time.Second, 11 * time.Second}, ran)
	})
}
