package wantest

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/ordinary"
	"github.com/overweave/overweave/internal/rig/udpsim"
)

// This file has the ordinary days that need rates, NAT or many hosts; see docs/design/ordinary-days.md.

// recordStream sends pings, and records their losses and their slowest round trip.
func recordStream(day *ordinary.Case, from, to *host, length int, interval, total time.Duration) {
	r := from.stream(to, length, interval, total)

	what := fmt.Sprintf("pings of %d bytes from host %d to host %d", length, from.number, to.number)
	sent := int(total / interval)
	day.Frames(what, sent, sent-r.lost)
	day.Waited(what, r.slowest)
}

// The data centres are 80 ms apart. The way through the office takes only 30 ms, but has 2 Mbit/s.
func TestOrdinaryDaySmallOffice(t *testing.T) {
	labtest.Heavy(t)
	day := ordinary.Begin(t, ordinary.SmallOffice, "a copy at 10 Mbit/s")

	up := &queue{rate: 2e6, buffer: 200 * ms}
	down := &queue{rate: 2e6, buffer: 200 * ms}
	lines := func(from, to int) line {
		switch branch {
		case from:
			return line{delay: 15 * ms / 2, queue: up}
		case to:
			return line{delay: 15 * ms / 2, queue: down}
		}
		return line{delay: 40 * ms}
	}

	simulate(t, layout{size: 3, lines: lines}, func(_ *testing.T, c *cluster) {
		east, west := c.hosts[2], c.hosts[3]

		// Light traffic lets the hosts measure their paths, but does not reveal the office's rate.
		recordStream(day, east, west, pingLength, 200*ms, 2*time.Minute)
		recordStream(day, east, west, 1250, ms, 20*time.Second)
	})
}

// Each laptop moves behind another NAT twice, and then uses a server. Its outage counts as a wait,
// but the servers must not lose a frame between each other.
func TestOrdinaryDayRoamingLaptops(t *testing.T) {
	labtest.Heavy(t)
	day := ordinary.Begin(t, ordinary.Laptops, "roaming")

	l := layout{size: 22, leaves: []int{branch}}
	for number := 4; number <= l.size; number++ {
		l.leaves = append(l.leaves, number)
	}

	simulate(t, l, func(_ *testing.T, c *cluster) {
		var roaming sync.WaitGroup
		defer roaming.Wait()

		for i, number := range l.leaves {
			laptop := c.hosts[number]
			machine := c.HostAt(laptop.addr)
			roaming.Go(func() {
				time.Sleep(time.Duration(i) * time.Second)
				for range 2 {
					machine.Roam(c.Internet.AddNAT("192.168.1.0", udpsim.Behaviour{}).LAN)
					r := laptop.ping(c.hosts[2+i%2], 250*ms, 20*time.Second)
					day.Waited(fmt.Sprintf("host %d after a move", number), r.longestGap)
				}
			})
		}

		recordStream(day, c.hosts[2], c.hosts[3], pingLength, fast, 70*time.Second)
	})
}

// Twelve offices with two hosts each lose their uplinks. The hosts of a single office could be neighbours by chance.
func TestOrdinaryDayLostUplinkInSparseMesh(t *testing.T) {
	labtest.Heavy(t)
	day := ordinary.Begin(t, ordinary.LostUplink, "in a sparse mesh, for 90 s")

	const size, firstInOffice = 35, 12
	sites := func(uplinkLoss float64) func(from, to int) line {
		return func(from, to int) line {
			inCentre := max(from, to) < firstInOffice
			if inCentre || from/2 == to/2 {
				return line{delay: ms / 2}
			}
			return line{delay: 15 * ms, loss: uplinkLoss}
		}
	}

	simulate(t, layout{size: size, lines: sites(0)}, func(_ *testing.T, c *cluster) {
		// Every third office has a conversation, whose direct path is established before the failure.
		var working sync.WaitGroup
		isBusy := func(i int) bool { return i%3 == 0 }
		for i := firstInOffice; i < size; i += 2 {
			if isBusy(i) {
				working.Go(func() {
					c.hosts[i].ping(c.hosts[i+1], 200*ms, 2*time.Second)
					recordStream(day, c.hosts[i], c.hosts[i+1], pingLength, 200*ms, 95*time.Second)
				})
			}
		}
		time.Sleep(10 * time.Second)
		c.setLines(sites(1))

		// The offices cannot tell whether the data centre is running, and it would cost CPU time.
		for _, h := range c.hosts[1:firstInOffice] {
			h.stop()
		}

		for i := firstInOffice; i < size; i += 2 {
			if isBusy(i) {
				continue
			}
			working.Go(func() {
				r := c.hosts[i].ping(c.hosts[i+1], time.Second, 90*time.Second)
				day.Waited(fmt.Sprintf("host %d for host %d", i, i+1), r.longestGap)
			})
		}
		working.Wait()
	})
}
