package wantest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// upload sends full frames with a congestion window like TCP Reno's, and returns the goodput in bits per second.
func (h *host) upload(to *host, total time.Duration) float64 {
	var (
		flight    []ping
		window    = 10.0
		reduced   int64 // when the window was last halved
		delivered int
	)

	for end := time.Now().Add(total); time.Now().Before(end); time.Sleep(2 * ms) {
		for ; len(flight) > 0; flight = flight[1:] {
			oldest := flight[0]
			if h.hasReply(oldest) {
				delivered++
				window += 1 / window
				continue
			}

			overtaken := slices.ContainsFunc(flight, h.hasReply)
			if !overtaken && time.Since(time.Unix(0, oldest.sent)) < 500*ms {
				break
			}
			if oldest.sent >= reduced {
				window = max(2, window/2)
				reduced = time.Now().UnixNano()
			}
		}

		// The simulated network may reorder frames that are sent at the same instant.
		if len(flight) < int(window) {
			flight = append(flight, h.send(to.name, fullLength))
		}
	}
	return float64(8*fullLength*delivered) / total.Seconds()
}

func (h *host) hasReply(p ping) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.trips[p.number]) > 0
}

// behindOffice has no direct path between hosts 2 and 3. The routes name the branch, which has 256 kbit/s.
// Host 4 is nearer, and has 2 Mbit/s.
func behindOffice() func(from, to int) line {
	uplinks := map[int]*queue{branch: modem(256e3), 4: modem(2e6)}
	return func(from, to int) line {
		switch {
		case from == 4 || to == 4:
			return line{delay: 5 * ms, queue: uplinks[from]}
		case from == branch || to == branch:
			return line{delay: 30 * ms, queue: uplinks[from]}
		}
		return line{loss: 1}
	}
}

func TestDetourResumesAfterOverload(t *testing.T) {
	simulate(t, layout{size: 3, lines: sites{}.lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[2], c.hosts[3]
		c.setLines(sites{loss: 0.1, up: modem(2e6)}.lines)
		a.ping(b, slow, time.Minute)

		a.transfer(b, 2.1e6, 20*time.Second)
		require.Zero(t, a.path(b).Via)

		a.ping(b, slow, 20*time.Second)
		require.Zero(t, a.ping(b, slow, time.Minute).lost)
	})
}

func TestOverloadDoesNotStrandFramesAtOffice(t *testing.T) {
	t.Parallel()
	durations := []time.Duration{8 * time.Second, 12 * time.Second, 30 * time.Second}

	for _, lasts := range durations[:labtest.Size(t, 1, len(durations))] {
		t.Run(lasts.String(), func(t *testing.T) {
			simulate(t, layout{size: 4, lines: behindOffice()}, func(t *testing.T, c *cluster) {
				a, b := c.hosts[2], c.hosts[3]
				a.ping(b, slow, time.Minute)

				a.transfer(b, 2.1e6, lasts)
				a.ping(b, slow, 30*time.Second)
				require.Zero(t, a.transfer(b, 500e3, 10*time.Second))
			})
		})
	}
}

// In each case, the fastest route has 2 Mbit/s, and no other route has more than 1 Mbit/s.
func TestUploadSettlesOnFastestRoute(t *testing.T) {
	t.Parallel()
	twoRelays := func(near, far float64) func(from, to int) line {
		s := sites{loss: 0.1, up: modem(near)}
		uplink := modem(far)
		return func(from, to int) line {
			l := s.lines(from, to)
			if from == 4 {
				l.queue = uplink
			}
			return l
		}
	}

	cases := map[string]layout{
		"a lossy direct path":   {size: 3, lines: sites{loss: 0.1, up: modem(2e6)}.lines},
		"no direct path":        {size: 4, lines: behindOffice()},
		"a slower second relay": {size: 4, lines: twoRelays(2e6, 500e3)},
		"a faster second relay": {size: 4, lines: twoRelays(1e6, 2e6)},
	}

	for name, l := range labtest.Sample(t, cases, "a lossy direct path") {
		t.Run(name, func(t *testing.T) {
			simulate(t, layout{size: l.size, lines: sites{}.lines}, func(t *testing.T, c *cluster) {
				a, b := c.hosts[2], c.hosts[3]
				c.setLines(l.lines)
				a.ping(b, slow, 2*time.Minute)

				there, back := a.watch(b), b.watch(a)
				defer func() { t.Log("moves of the sender:", there(), "and of the receiver:", back()) }()
				a.upload(b, 90*time.Second)

				changes := a.watch(b)
				require.Greater(t, a.upload(b, labtest.Size(t, 20*time.Second, 3*time.Minute)), 1e6)
				require.Empty(t, changes())
			})
		})
	}
}

// A relay that is short of CPU delays frames as a queue does.
func TestLightTrafficStaysOnBusyRelay(t *testing.T) {
	simulate(t, layout{size: 3, lines: sites{}.lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[2], c.hosts[3]
		s := sites{loss: 0.1}
		c.setLines(s.lines)
		a.ping(b, slow, time.Minute)

		c.setLines(func(from, to int) line {
			l := s.lines(from, to)
			if from == branch {
				l.delay += 80 * ms
			}
			return l
		})
		require.Zero(t, a.ping(b, 50*ms, 30*time.Second).lost)
	})
}
