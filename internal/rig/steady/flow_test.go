package steady

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTakeCountsEachFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		traffic := New(1)
		defer traffic.Close()
		f := newFlow(Ping, "web")
		traffic.add(f, pingInterval, func(sequence int) {
			switch sequence {
			case 1: // lost
			case 2:
				f.finish(sequence, nil)
				f.finish(sequence, nil)
			case 3:
				f.finish(sequence, io.EOF)
			case 4:
				f.finish(sequence, errDenied)
			case 5:
				time.AfterFunc(time.Second, func() { f.finish(sequence, nil) })
			default:
				f.finish(sequence, nil)
			}
		})
		time.Sleep(95 * time.Millisecond)
		report, err := traffic.Take(t.Context(), 2*time.Second)
		require.NoError(t, err)
		want := Result{Kind: Ping, Name: "ping web", Sent: 10, Lost: 1, Duplicates: 1, Failed: 2, Denied: 1, Longest: time.Second, Err: io.EOF}
		require.Equal(t, Report{want}, report)

		report, err = traffic.Take(t.Context(), time.Second)
		require.NoError(t, err)
		require.True(t, report[0].Flawless(), report)
	})
}

func TestTakeNamesABrokenFlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		traffic := New(1)
		defer traffic.Close()
		traffic.add(newFlow(Ping, "web"), pingInterval, func(int) {})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := traffic.Take(ctx, time.Second)
		require.ErrorContains(t, err, "ping web does not work")
	})
}
