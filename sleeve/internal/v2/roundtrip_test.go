package v2

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestForgottenPingDoesNotShortenThePath(t *testing.T) {
	var m machine
	now := time.Now()
	m.live.Answered(now, 30*time.Millisecond, false)

	// A new ping has taken the place of ping 1.
	m.pings[1].seq = 1 + uint64(len(m.pings))
	m.pings[1].at = now

	require.Zero(t, m.roundTrip(now.Add(2*time.Millisecond), 1))
	require.Equal(t, time.Second, m.roundTrip(now.Add(time.Second), 1), "a long queue still shows")
}
