package wantest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	fullLength = 1376
	slow       = 200 * ms // between pings
)

// sites has the data centres 2 and 3, with a round trip of 80 ms. The way via the branch takes only 30 ms.
// Host 4, if there is one, is a third data centre, and the way via that host takes 90 ms.
type sites struct {
	loss     float64 // between hosts 2 and 3, in each direction
	up, down *queue  // from and to the branch
	onwards  *queue  // from the branch to host 3 only, so that host 2 cannot measure it
}

func (s sites) lines(from, to int) line {
	const toBranch = 7500 * time.Microsecond
	switch {
	case from == branch && to == 3 && s.onwards != nil:
		return line{delay: toBranch, queue: s.onwards}
	case from == branch:
		return line{delay: toBranch, queue: s.up}
	case to == branch:
		return line{delay: toBranch, queue: s.down}
	case from == 4 || to == 4:
		return line{delay: 3 * toBranch}
	}
	return line{delay: 40 * ms, loss: s.loss}
}

func modem(rate float64) *queue { return &queue{rate: rate, buffer: 200 * ms} }

// transfer sends full frames at a rate in bits per second, and returns the share that got no reply.
func (h *host) transfer(to *host, rate float64, total time.Duration) (loss float64) {
	interval := time.Duration(8 * fullLength / rate * float64(time.Second))
	return float64(h.stream(to, fullLength, interval, total).lost) / float64(total/interval)
}

func TestNearOfficeDoesNotSlowDataCentres(t *testing.T) {
	t.Parallel()
	for name, loss := range map[string]float64{"no loss": 0, "slight loss": 0.005} {
		t.Run(name, func(t *testing.T) {
			s := sites{loss: loss, up: modem(2e6), down: modem(2e6)}
			simulate(t, layout{size: 3, lines: s.lines}, func(t *testing.T, c *cluster) {
				a, b := c.hosts[2], c.hosts[3]
				there, back := a.watch(b), b.watch(a)

				a.ping(b, slow, labtest.Size(t, time.Minute, 20*time.Minute))
				require.Less(t, a.transfer(b, 4e6, 5*time.Second), 0.02)
				require.Empty(t, there())
				require.Empty(t, back())
			})
		})
	}
}

// The loss is too slight to risk a relay, and ends with the transfer, as it does at a policer.
func TestBulkTransferStaysOnDirectPath(t *testing.T) {
	simulate(t, layout{size: 3, lines: sites{}.lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[2], c.hosts[3]
		a.ping(b, slow, 30*time.Second)
		there, back := a.watch(b), b.watch(a)

		total := labtest.Size(t, 50*time.Second, 150*time.Second)
		time.AfterFunc(30*time.Second, func() { c.setLines(sites{loss: 0.015}.lines) })
		time.AfterFunc(total, func() { c.setLines(sites{}.lines) })
		a.transfer(b, 3e6, total)
		a.ping(b, slow, 30*time.Second)

		require.Zero(t, c.hosts[branch].relayed.Load())
		require.Empty(t, there())
		require.Empty(t, back())
	})
}

// A sender without congestion control causes heavy loss at a policer, and then tries the office once.
func TestPolicedStreamReturnsFromOffice(t *testing.T) {
	labtest.Heavy(t)
	s := sites{up: modem(500e3), down: modem(500e3)}
	simulate(t, layout{size: 3, lines: s.lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[2], c.hosts[3]
		c.setLines(func(from, to int) line {
			l := s.lines(from, to)
			if from == 2 && to == 3 && a.path(b).Via == 0 {
				l.loss = 0.2
			}
			return l
		})

		stop := a.watch(b)
		a.transfer(b, 3e6, 3*time.Minute)

		changes := stop()
		require.Len(t, changes, 2)
		require.Zero(t, changes[1].via)
		require.WithinDuration(t, changes[0].at, changes[1].at, 13*time.Second)
	})
}

func TestSteadyStreamLeavesHeavyLoss(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for name, lossBegins := range map[string]time.Duration{
		"before the stream": 0,
		"with the stream":   time.Minute,
		"during the stream": time.Minute + 20*time.Second,
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
				a, b := c.hosts[1], c.hosts[2]
				time.AfterFunc(lossBegins, func() { c.setLines(lossy(0.1, direct)) })
				time.Sleep(time.Minute)

				// Light traffic could move in the pause after the stream, so the path is read before that.
				via := make(chan peer.Name, 1)
				time.AfterFunc(45*time.Second, func() { via <- a.path(b).Via })
				a.transfer(b, 4e6, 46*time.Second)
				require.Equal(t, nameOf(3), <-via)
			})
		})
	}
}

func TestEarlierTransferDoesNotDelayDetour(t *testing.T) {
	simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[1], c.hosts[2]
		time.AfterFunc(3*time.Second, func() { c.setLines(lossy(0.1, direct)) })
		a.transfer(b, 10e6, 3*time.Second)

		// A trial takes 7 to 16 s of traffic, depending on which probes are lost. If the transfer had
		// ended it, the next trial would begin only after 30 s.
		a.ping(b, fast, 20*time.Second)
		require.Zero(t, a.ping(b, fast, 10*time.Second).lost)
	})
}

func TestCongestedDetourIsHeldDown(t *testing.T) {
	t.Parallel()
	cases := map[string]sites{
		"the relay's line":       {loss: 0.05, up: modem(2e6), down: modem(2e6)},
		"only the second link":   {loss: 0.05, onwards: modem(2e6)},
		"a very slow relay":      {loss: 0.05, up: modem(256e3), down: modem(256e3)},
		"a queue of two seconds": {loss: 0.05, up: &queue{rate: 1e6, buffer: 2 * time.Second}},
	}

	for name, s := range labtest.Sample(t, cases, "the relay's line") {
		t.Run(name, func(t *testing.T) {
			simulate(t, layout{size: 3, lines: sites{}.lines}, func(t *testing.T, c *cluster) {
				a, b := c.hosts[2], c.hosts[3]
				c.setLines(s.lines)

				for range labtest.Size(t, 1, 2) {
					a.ping(b, slow, 4*time.Minute)
					require.Equal(t, nameOf(branch), a.path(b).Via)

					began := time.Now()
					stop := a.watch(b)
					a.transfer(b, 3e6, 15*time.Second)
					a.transfer(b, 1.5e6, labtest.Size(t, 20*time.Second, time.Minute))

					changes := stop()
					require.Len(t, changes, 1)
					require.Zero(t, changes[0].via)
					require.WithinDuration(t, began, changes[0].at, 13*time.Second)
				}
			})
		})
	}
}

func TestPolicedDetourIsHeldDown(t *testing.T) {
	labtest.Heavy(t)
	simulate(t, layout{size: 3, lines: office}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[1], c.hosts[2]
		c.setLines(func(from, to int) line {
			l := lossy(0.05, direct)(from, to)
			if from == 3 && to == 2 && a.path(b).Via != 0 {
				l.loss = 0.25
			}
			return l
		})

		changes := a.watch(b)
		a.transfer(b, 100e3, 2*time.Minute)
		require.Zero(t, a.path(b).Via)

		a.transfer(b, 60e3, 28*time.Minute)
		require.Len(t, changes(), 4, "one more attempt after ten minutes, and then a longer hold-down")
	})
}

func TestFastRelayReplacesCongestedRelay(t *testing.T) {
	simulate(t, layout{size: 4, lines: sites{}.lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[2], c.hosts[3]
		c.setLines(sites{loss: 0.1, up: modem(500e3)}.lines)
		a.ping(b, slow, time.Minute)
		require.Equal(t, nameOf(branch), a.path(b).Via)

		a.transfer(b, 1e6, 40*time.Second)
		require.Equal(t, nameOf(4), a.path(b).Via)
	})
}

// Hosts 1 and 2 have no direct path. The routes name host 3, and host 4 is nearer but slow.
func TestCongestedNearestRelayIsLeft(t *testing.T) {
	uplink := modem(500e3)
	lines := func(from, to int) line {
		switch {
		case direct(from, to):
			return line{loss: 1}
		case from == 4:
			return line{delay: 5 * ms, queue: uplink}
		case to == 4:
			return line{delay: 5 * ms}
		}
		return line{delay: 30 * ms}
	}

	simulate(t, layout{size: 4, lines: lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[1], c.hosts[2]
		a.ping(b, slow, 30*time.Second)
		require.Equal(t, nameOf(4), a.path(b).Via)

		a.transfer(b, 1e6, 10*time.Second)
		require.Zero(t, a.transfer(b, 1e6, time.Minute))
	})
}

func TestDetourThatIsNoBottleneckStays(t *testing.T) {
	t.Parallel()
	fromSender := func(from, _ int) bool { return from == 2 }
	toReceiver := func(_, to int) bool { return to == 3 }
	fromRelay := func(from, _ int) bool { return from == branch }

	long := labtest.Size(t, time.Minute, 25*time.Minute)
	for name, s := range map[string]struct {
		queued func(from, to int) bool
		lasts  time.Duration
	}{
		"the sender's uplink is full":     {fromSender, long},
		"the receiver's downlink is full": {toReceiver, long},
		"a burst":                         {fromRelay, 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, layout{size: 3, lines: sites{}.lines}, func(t *testing.T, c *cluster) {
				a, b := c.hosts[2], c.hosts[3]
				bottleneck := modem(400e3)
				c.setLines(func(from, to int) line {
					l := sites{loss: 0.1}.lines(from, to)
					if s.queued(from, to) {
						l.queue = bottleneck
					}
					return l
				})
				a.ping(b, slow, time.Minute)
				require.NotZero(t, a.path(b).Via)

				changes := a.watch(b)
				a.transfer(b, 420e3, s.lasts)
				a.ping(b, slow, 20*time.Second)
				require.Empty(t, changes())
			})
		})
	}
}
