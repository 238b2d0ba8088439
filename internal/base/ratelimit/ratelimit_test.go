package ratelimit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLimiter(t *testing.T) {
	l := Limiter{Interval: time.Second, Burst: 3}
	now := time.Now()
	for range 3 {
		require.Equal(t, now, l.Next(now))
		require.True(t, l.Allow(now))
	}
	require.False(t, l.Allow(now))
	require.Equal(t, now.Add(time.Second), l.Next(now))
	require.False(t, l.Allow(now.Add(999*time.Millisecond)))
	require.True(t, l.Allow(now.Add(time.Second)))
	require.False(t, l.Allow(now.Add(time.Second)))
	for range 3 {
		require.True(t, l.Allow(now.Add(time.Hour)))
	}
	require.False(t, l.Allow(now.Add(time.Hour)))
}
