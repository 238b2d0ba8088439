package transport

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// exchange sends a ping at a time since the start, and answers it after rtt. It returns the result of pong.
func exchange(p *probe, at, rtt time.Duration) (pingAgain bool) {
	sent := p.started.Add(at)
	return p.pong(p.ping(sent)[2:], sent.Add(rtt))
}

func congestion(p *probe) time.Duration { return p.sample.Congestion(p.sample.At) }

func TestOnlyAnsweredPingsMeasureCongestion(t *testing.T) {
	p := &probe{started: time.Now()}
	exchange(p, time.Millisecond, time.Millisecond)

	// Later pings do not invalidate the first.
	first := p.ping(p.started.Add(time.Second))
	second := p.ping(p.started.Add(2 * time.Second))
	require.Zero(t, p.sample.Congestion(p.started.Add(3*time.Second)))

	require.False(t, p.pong(first[2:], p.started.Add(3*time.Second)), "the second ping is the retest")
	require.Equal(t, 2*time.Second-time.Millisecond, congestion(p))

	require.True(t, p.pong(second[2:], p.started.Add(3*time.Second)), "both pings may have waited for an outage")
	require.False(t, exchange(p, 3*time.Second, time.Second), "the congestion is confirmed")
	require.Zero(t, p.sample.Congestion(p.started.Add(time.Minute)))
}

func TestLongerPathIsNoCongestion(t *testing.T) {
	p := &probe{started: time.Now()}
	exchange(p, 0, time.Millisecond)

	const longer = 400 * time.Millisecond
	exchange(p, HeartbeatInterval, longer)
	require.Positive(t, congestion(p))

	for at := 2 * HeartbeatInterval; at <= 2*basePeriod+HeartbeatInterval; at += HeartbeatInterval {
		exchange(p, at, longer)
	}
	require.Zero(t, congestion(p))
}

func TestInventedResponsesAreIgnored(t *testing.T) {
	p := &probe{started: time.Now()}
	ping := p.ping(p.started.Add(time.Second))
	p.pong(ping[2:], p.started.Add(time.Second+time.Millisecond))
	before := p.sample

	for _, body := range [][]byte{nil, {1}, ping[2:], stamp(-1).message()[2:], stamp(time.Hour).message()[2:]} {
		require.False(t, p.pong(body, p.started.Add(5*time.Second)))
		require.Equal(t, before, p.sample)
	}
}
