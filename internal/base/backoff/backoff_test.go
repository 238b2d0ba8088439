package backoff

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDelay(t *testing.T) {
	d := Delay{Min: 2, Max: 11}
	for range 2 {
		require.Equal(t, []time.Duration{2, 4, 8, 11, 11}, []time.Duration{d.Next(), d.Next(), d.Next(), d.Next(), d.Next()})
		d.Reset()
	}
}

func TestSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		require.NoError(t, Sleep(ctx, 2*time.Second))
		require.ErrorIs(t, Sleep(ctx, 2*time.Second), context.DeadlineExceeded)
		require.Equal(t, 3*time.Second, time.Since(start))
	})
}
