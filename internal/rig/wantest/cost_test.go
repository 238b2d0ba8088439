package wantest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

const (
	ms   = time.Millisecond
	fast = 50 * ms // between pings
)

func between(from, to, a, b int) bool { return (from == a && to == b) || (from == b && to == a) }

// office has the branch 15 ms away from the other hosts, which are in one data centre.
func office(from, to int) line {
	if from == branch || to == branch {
		return line{delay: 15 * ms, jitter: 2 * ms}
	}
	return line{delay: ms / 2}
}

// lossy returns the office with loss on the lines that are selected.
func lossy(loss float64, selected func(from, to int) bool) func(from, to int) line {
	return func(from, to int) line {
		l := office(from, to)
		if selected(from, to) {
			l.loss = loss
		}
		return l
	}
}

func direct(from, to int) bool   { return between(from, to, 1, 2) }
func uplinkOf(from, to int) bool { return from == branch || to == branch }

func TestLossyPathIsLeftAndResumed(t *testing.T) {
	simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
		a, b, relay := c.hosts[1], c.hosts[2], c.hosts[3]
		a.ping(b, fast, time.Minute)

		c.setLines(lossy(0.1, direct))
		a.ping(b, fast, 12*time.Second)
		relay.exposed.Store(0)
		r := a.ping(b, fast, time.Minute)
		require.Zero(t, r.lost+r.duplicated)
		require.Zero(t, relay.exposed.Load(), "the relay cannot read the frames")

		status := a.Switch.Forwarder().Path(b.name)
		require.Equal(t, "costlier", status.Reason)
		require.InDelta(t, 32*ms, status.Best.RTT, float64(2*ms))
		require.Zero(t, status.Best.Loss)
		require.InDelta(t, 0.19, status.Alternate.Loss, 0.08)

		c.setLines(office)
		require.Zero(t, a.ping(b, fast, 40*time.Second).lost)
		require.Zero(t, a.path(b).Via)
		require.Zero(t, b.path(a).Via)
	})
}

func TestDetourThatGetsWorseIsLeft(t *testing.T) {
	t.Parallel()
	for name, worse := range map[string]line{"lossy": {delay: 15 * ms, loss: 0.15}, "long": {delay: 150 * ms, loss: 0.15}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
				a, b := c.hosts[1], c.hosts[2]
				c.setLines(lossy(0.05, direct))
				a.ping(b, fast, time.Minute)
				require.NotZero(t, a.path(b).Via)

				c.setLines(func(from, to int) line {
					if between(from, to, 1, 3) {
						return worse
					}
					return lossy(0.05, direct)(from, to)
				})
				a.ping(b, fast, 2*time.Minute)
				require.Zero(t, a.path(b).Via)
			})
		})
	}
}

// The underlay reroutes the direct path while it carries enough frames to fill a slow line.
func TestPathThatGetsLongerUnderLoadIsLeft(t *testing.T) {
	simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[1], c.hosts[2]
		a.ping(b, 25*ms, time.Minute)

		c.setLines(func(from, to int) line {
			if direct(from, to) {
				return line{delay: 60 * ms, loss: 0.1}
			}
			return office(from, to)
		})
		a.ping(b, 25*ms, time.Minute)
		require.NotZero(t, a.path(b).Via)
	})
}

func TestDetourInOneDirection(t *testing.T) {
	simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
		a, b, relay := c.hosts[1], c.hosts[2], c.hosts[3]

		// An address at host 2 that does not answer. Its only frame has to arrive before the loss begins.
		silent := nameOf(99)
		require.NoError(t, b.port.Inject(ping{to: broadcast, from: silent}.frame(pingLength)))
		a.ping(b, fast, time.Second)

		c.setLines(lossy(0.1, direct))
		for i := range time.Minute / fast {
			if i == 20*time.Second/fast {
				relay.exposed.Store(0)
			}
			a.send(silent, pingLength)
			time.Sleep(fast)
		}

		require.Equal(t, relay.name, a.path(b).Via)
		require.Zero(t, relay.exposed.Load(), "the relay cannot read the frames")
	})
}

func TestNearestRelayIsChosen(t *testing.T) {
	lines := func(from, to int) line {
		far := func(host int) bool { return host == 3 || host == 5 }
		switch {
		case between(from, to, 1, 2):
			return line{loss: 1}
		case far(from) != far(to):
			return line{delay: 80 * ms}
		}
		return line{delay: 5 * ms}
	}

	simulate(t, layout{size: 5, lines: lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[1], c.hosts[2]
		a.ping(b, fast, 5*time.Second)
		require.Equal(t, result{median: 20 * ms, slowest: 20 * ms}, a.ping(b, fast, time.Minute))
		require.Equal(t, 20*ms, a.path(b).RTT)

		c.hosts[4].stop()
		require.Less(t, a.ping(b, fast, 10*time.Second).longestGap, time.Second, "a far relay takes over")
	})
}

func TestNoReasonToMove(t *testing.T) {
	bottleneck := func(selected func(from, to int) bool) func(from, to int) line {
		q := &queue{rate: 400e3, buffer: time.Second}
		return func(from, to int) line {
			l := office(from, to)
			if from == branch && selected(from, to) {
				l.queue = q
			}
			return l
		}
	}

	cases := map[string]struct {
		lines  func(from, to int) line
		length int // of 20 frames a second
		lasts  time.Duration
	}{
		"loss on the own uplink":   {lossy(0.1, uplinkOf), pingLength, time.Hour},
		"a burst of losses":        {lossy(0.15, direct), pingLength, 3 * time.Second},
		"a little loss":            {lossy(0.003, direct), pingLength, time.Hour},
		"a full uplink":            {bottleneck(uplinkOf), 1376, time.Hour},
		"a full queue on one path": {bottleneck(direct), 1376, time.Hour},
	}

	for name, s := range labtest.Sample(t, cases, "loss on the own uplink", "a full queue on one path") {
		t.Run(name, func(t *testing.T) {
			simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
				a, b := c.hosts[1], c.hosts[2]
				a.ping(b, fast, time.Minute)
				there, back := a.watch(b), b.watch(a)

				c.setLines(s.lines)
				defer time.AfterFunc(s.lasts, func() { c.setLines(office) }).Stop()
				a.stream(b, s.length, 25*ms, 3*time.Minute)
				require.Empty(t, there())
				require.Empty(t, back())
			})
		})
	}
}

// A rate limit without a queue looks like loss until the frames have left the path.
func TestRateLimitIsTriedRarely(t *testing.T) {
	labtest.Heavy(t)
	simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[1], c.hosts[2]
		c.setLines(lossy(0.2, func(from, to int) bool { return from == 1 && to == 2 && a.path(b).Via == 0 }))

		changes := a.watch(b)
		a.ping(b, 200*ms, 25*time.Minute)
		require.Len(t, changes(), 2)
	})
}

func TestIdleBytes(t *testing.T) {
	simulate(t, layout{size: 10, lines: office}, func(t *testing.T, c *cluster) {
		c.hosts[1].ping(c.hosts[2], fast, time.Second)
		time.Sleep(time.Minute)

		used := c.megabytesADay(func() { time.Sleep(5 * time.Minute) })
		t.Logf("%.0f MB a day", used)
		require.Less(t, used, 250.0)
	})
}

func TestOwnTrafficBacksOff(t *testing.T) {
	cases := map[string]struct {
		size int
		rate float64
	}{
		"10 hosts at 64 kbit/s": {10, 64e3},
		"10 hosts at 32 kbit/s": {10, 32e3},
		"20 hosts at 64 kbit/s": {20, 64e3},
	}

	for name, s := range labtest.Sample(t, cases, "10 hosts at 32 kbit/s") {
		t.Run(name, func(t *testing.T) {
			simulate(t, layout{size: s.size, lines: office}, func(t *testing.T, c *cluster) {
				up, down := &queue{rate: s.rate, buffer: 2 * time.Second}, &queue{rate: s.rate, buffer: 2 * time.Second}
				c.setLines(func(from, to int) line {
					l := office(from, to)
					if from == branch {
						l.queue = up
					} else if to == branch {
						l.queue = down
					}
					return l
				})

				time.Sleep(time.Minute)
				r := c.hosts[1].ping(c.hosts[2], 500*ms, 2*time.Minute)
				require.Less(t, r.lost, 240*5/100, "%+v", r)
			})
		})
	}
}

// The branch is behind NAT and cannot reach host 4, so its third attempt uses birthday probing. Sent at once,
// the pings from its 256 sockets would fill the uplink for a second, and the other paths would seem to fail.
func TestBirthdayProbingFitsSlowUplink(t *testing.T) {
	up := &queue{rate: 192e3, buffer: 2 * time.Second}
	lines := func(from, to int) line {
		l := office(from, to)
		if from == branch {
			l.queue = up
		}
		if between(from, to, 1, 4) {
			l.loss = 1
		}
		return l
	}

	simulate(t, layout{size: 4, nat: true, lines: lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[1], c.hosts[2]
		there, back := a.watch(b), b.watch(a)

		r := a.ping(c.hosts[4], 200*ms, 90*time.Second)
		require.Zero(t, r.lost)
		require.Less(t, r.slowest, 400*ms)
		require.Empty(t, there())
		require.Empty(t, back())
	})
}
