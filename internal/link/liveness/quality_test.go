package liveness

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

// carry is like run, but the path also carries frames at the given number of bytes per second.
func (p *path) carry(d time.Duration, rate uint64) {
	for range d / time.Second {
		p.Carried(p.delay.carried + rate)
		p.run(time.Second)
	}
}

func TestQualityMeasuresLoss(t *testing.T) {
	p := newPath(30 * time.Millisecond)
	p.busy, p.loss = true, 0.1
	p.run(10 * time.Minute)

	q := p.Quality()
	require.InDelta(t, 0.19, q.Total.Loss(), 0.02, "both directions count")
	require.InDelta(t, 0.19, q.Recent.Loss(), 0.08)
	require.Equal(t, 30*time.Millisecond, q.Base)

	p.loss = 0
	p.run(time.Minute)
	require.Equal(t, overlay.ProbeCount{Probes: recentProbes}, p.Quality().Recent)
}

func TestLateAnswersAreNotLoss(t *testing.T) {
	p := newPath(30 * time.Millisecond)
	p.busy = true
	p.run(time.Minute)

	p.rtt = 400 * time.Millisecond
	p.run(time.Minute)
	require.Zero(t, p.Quality().Total.Lost)
}

func TestBaseIgnoresOwnQueue(t *testing.T) {
	p := newPath(30 * time.Millisecond)
	p.busy = true
	p.run(time.Minute)

	p.rtt = 900 * time.Millisecond
	p.carry(time.Hour, 1e6)
	require.Equal(t, 30*time.Millisecond, p.Quality().Base)
	require.True(t, p.Quality().Congested)

	// Without traffic, the same delay means that the path has become longer.
	p.carry(time.Minute, 100)
	require.Equal(t, 900*time.Millisecond, p.Quality().Base)
	require.False(t, p.Quality().Congested)
}

func TestBaseFollowsRerouteUnderSteadyLoad(t *testing.T) {
	p := newPath(30 * time.Millisecond)
	p.busy = true
	p.carry(time.Minute, 1e6)

	p.rtt = 120 * time.Millisecond
	p.carry(45*time.Second, 1e6)
	require.Equal(t, 120*time.Millisecond, p.Quality().Base)
	require.False(t, p.Quality().Congested)
}

func TestLongerPathIsNoQueueForEver(t *testing.T) {
	p := newPath(30 * time.Millisecond)
	p.run(time.Minute)

	p.rtt = 300 * time.Millisecond
	p.run(5 * time.Minute)
	require.Equal(t, 270*time.Millisecond, p.QueueDelay())

	p.run(2 * epochTime)
	require.Zero(t, p.QueueDelay())
}

func TestProbesBackOffInAQueue(t *testing.T) {
	probesPerMinute := func(rtt time.Duration) int {
		p := newPath(30 * time.Millisecond)
		p.rtt = rtt
		p.run(5 * time.Minute)

		p.probes = 0
		p.run(time.Minute)
		return p.probes
	}

	require.InDelta(t, 48, probesPerMinute(70*time.Millisecond), 1, "jitter")
	require.InDelta(t, 10, probesPerMinute(1500*time.Millisecond), 1, "a queue")
}

// On a slow line, fast bursts fill the queue. A path that they have taken down must not return to them soon.
func TestBurstsStaySlowAfterFalseAlarm(t *testing.T) {
	for name, c := range map[string]struct {
		steps    []int // the round trip in milliseconds, for five seconds each
		failures int
		retry    time.Duration
	}{
		"sudden queue":  {[]int{2000, 2000, 2000}, 1, restingRetry},
		"growing queue": {[]int{200, 400, 600, 600}, 0, 50 * time.Millisecond},
	} {
		p := newPath(30 * time.Millisecond)
		p.run(time.Minute)
		for _, rtt := range c.steps {
			p.rtt = time.Duration(rtt) * time.Millisecond
			p.run(5 * time.Second)
		}
		require.Equal(t, c.failures, p.failures, name)
		require.Equal(t, restingRetry, p.retry(), name)

		p.rtt = 30 * time.Millisecond
		p.run(2 * time.Minute)
		require.Equal(t, c.retry, p.retry(), name)

		p.Flooding(p.now)
		require.Equal(t, c.retry, p.retry(), "%s, flooded frame", name)
		p.Sending(p.now)
		require.Equal(t, p.Retry, p.retry(), "%s, unicast frame", name)

		p.run(longQueueMemory)
		require.Equal(t, p.Retry, p.retry(), name)
	}
}

func TestFloodingEndsRest(t *testing.T) {
	p := newPath(30 * time.Millisecond)
	rest := func() {
		p.SetRest(p.now, 20*time.Second)
		p.run(time.Minute)
		for p.Unanswered() > 0 {
			p.step()
		}
	}

	rest()
	p.Flooding(p.now)
	require.Equal(t, p.Busy, p.Next().Sub(p.lastProbe))

	// A sudden queue takes the path down, and so proves that the line is slow.
	p.SetRest(p.now, 0)
	p.run(time.Minute)
	p.rtt = 2 * time.Second
	p.run(15 * time.Second)
	p.rtt = 30 * time.Millisecond

	rest()
	p.Flooding(p.now)
	require.Equal(t, p.Idle, p.Next().Sub(p.lastProbe))
}

func TestSurvey(t *testing.T) {
	p := newPath(30 * time.Millisecond)
	p.SetRest(p.now, 25*time.Second)
	p.run(time.Minute)

	before := p.Quality().Total
	p.Survey(p.now, p.now.Add(5*time.Second))
	p.run(20 * time.Second)
	require.InDelta(t, 100, p.Quality().Total.Since(before).Probes, 3)
}

func TestMeteredPathGetsNoProbesForLoss(t *testing.T) {
	p := newPath(30 * time.Millisecond)
	p.SetRest(p.now, 25*time.Second)
	p.loss = 0.1
	p.run(time.Hour)

	require.Less(t, p.probes, 200, "144 heartbeats, and one more probe for each loss")
}

func TestSuspicionNeedsTwoLostProbes(t *testing.T) {
	for _, rtt := range []time.Duration{time.Millisecond, 300 * time.Millisecond} {
		p := newPath(rtt)
		p.run(time.Minute)
		for len(p.inFlight) > 0 {
			p.step()
		}

		p.loss = 1
		p.step()
		p.loss = 0
		for p.Unanswered() > 0 {
			require.False(t, p.Quality().Suspect, "after one lost probe, with a round trip of %v", rtt)
			p.step()
		}

		p.run(time.Minute)
		p.loss = 1
		for p.Up() && !p.Quality().Suspect {
			p.step()
		}
		require.True(t, p.Up(), "the suspicion precedes the verdict, with a round trip of %v", rtt)
	}
}
