package simulation

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/simhost"
)

// faults is the table of faults. Each function causes its fault, records it with [simulation.disturb],
// waits, and repairs it.
var faults = []action[*simulation]{
	{6, onDaemon(restart)},
	{6, onDaemon(crash)},
	{8, onDaemon(restartLoop)},
	{2, onDaemon(stall)},
	{2, onDaemon(powerCut)},
	{1, onDaemon(reboot)},
	{1, isolate},
	{1, split},
	{1, cutLink},
	{1, cutOneWay},
	{1, blockUDP},
	{1, blockTCP},
}

// hindrances is the table of conditions that change the order of messages, but break nothing. They last for a
// whole round.
var hindrances = []struct {
	chance float64
	begin  func(*simulation, scene) (end func())
}{
	{0.4, delaySegments},
	{0.7, slowDownChannels},
	{0.4, delayRoutes},
}

// downtime returns how long a fault lasts. Most faults are about as long as the product's timeouts.
func (sc scene) downtime() time.Duration {
	switch roll := sc.Float64(); {
	case sc.brief:
		return sc.duration(standbyWait)
	case roll < 0.35:
		return sc.scale(5*time.Millisecond, 500*time.Millisecond)
	case roll < 0.9:
		return 500*time.Millisecond + sc.duration(3*time.Second)
	case roll < 0.99:
		return 4*time.Second + sc.duration(6*time.Second)
	}
	return 70 * time.Second // outlasts connections and held tunnels
}

// onDaemon turns a fault that ends or stalls a daemon into a row of the table. Such faults take turns on a
// host. A recovery is often followed at once by another crash or restart.
func onDaemon(fault func(*simulation, scene)) func(*simulation, scene) {
	return func(s *simulation, sc scene) {
		for next := fault; ; next = pick(sc.dice, relapses) {
			release := sc.host.turn.take()
			next(s, sc)
			release()

			if !sc.chance(0.4) {
				return
			}
			s.awaitRecovery(sc)

			if sc.chance(0.25) { // as in a rolling upgrade
				sc.host, sc.other = sc.other, sc.host
			}
		}
	}
}

// relapses are the faults that follow a recovery.
var relapses = []func(*simulation, scene){restart, restart, crash, crash, powerCut}

// awaitRecovery waits until some moment in the recovery of the scene's host. For an active gateway, that is usually
// just after a standby has noticed its return.
func (s *simulation) awaitRecovery(sc scene) {
	h, untilNoticed := sc.host, sc.chance(0.8)
	soon, later := sc.scale(100*time.Microsecond, 100*time.Millisecond), sc.scale(time.Millisecond, time.Second)
	if !untilNoticed || s.gateways.usedBy(h, time.Now()) != h {
		time.Sleep(later)
		return
	}

	select {
	case <-h.noticed: // from before the fault
	default:
	}
	select {
	case <-h.noticed:
		time.Sleep(soon)
	case <-time.After(time.Second):
	}
}

func restart(s *simulation, sc scene) {
	h := sc.host
	end := s.disturb(disturbance{kind: stopped, host: h}, "stop "+h.Name, "start "+h.Name)
	s.must(h.Stop(), "stop", h)

	time.Sleep(sc.downtime())
	end()
	s.startDaemon(h)
}

func crash(s *simulation, sc scene) {
	h := sc.host
	end := s.disturb(disturbance{kind: killed, host: h}, "kill "+h.Name, "start "+h.Name)
	s.must(h.Kill(), "kill", h)

	time.Sleep(sc.downtime())
	end()
	s.startDaemon(h)
}

// restartLoop is a daemon that its supervisor restarts again and again.
func restartLoop(s *simulation, sc scene) {
	sc.brief = true
	for range 3 + sc.IntN(3) {
		pick(sc.dice, []func(*simulation, scene){restart, crash})(s, sc)
		s.awaitRecovery(sc)
	}
}

func stall(s *simulation, sc scene) {
	h := sc.host
	defer s.disturb(disturbance{kind: stalled, host: h}, "stall "+h.Name, "resume "+h.Name)()
	defer h.Stall()()
	time.Sleep(sc.downtime())
}

func powerCut(s *simulation, sc scene) {
	h := sc.host
	end := s.disturb(disturbance{kind: poweredOff, host: h}, "power off "+h.Name, "boot and start "+h.Name)
	s.must(h.PowerOff(), "power off", h)

	time.Sleep(sc.downtime())
	end()
	h.PowerOn()
	s.startDaemon(h)
	s.addContainer(sc.dice, h, "")
}

// reboot stops the daemon in order before the power goes off.
func reboot(s *simulation, sc scene) {
	h := sc.host
	end := s.disturb(disturbance{kind: stopped, host: h}, "stop "+h.Name, h.Name+" has shut down")
	s.must(h.Stop(), "stop", h)
	end()

	powerCut(s, sc)
}

func isolate(s *simulation, sc scene) {
	s.partition(sc, sc.host)
}

func split(s *simulation, sc scene) {
	s.partition(sc, sc.host, sc.other)
}

func (s *simulation) partition(sc scene, side ...*host) {
	across := func(a, b *host) bool { return slices.Contains(side, a) != slices.Contains(side, b) }
	s.block(sc, partitioned, fmt.Sprint("all packets between ", side, " and the rest"), across, simhost.UDP, simhost.TCP)
}

func cutLink(s *simulation, sc scene) {
	s.block(sc, linkDown, fmt.Sprintf("all packets between %s and %s", sc.host, sc.other), sc.isPair, simhost.UDP, simhost.TCP)
}

func cutOneWay(s *simulation, sc scene) {
	oneWay := func(from, to *host) bool { return from == sc.host && to == sc.other }
	s.block(sc, linkDown, fmt.Sprintf("all packets from %s to %s", sc.host, sc.other), oneWay, simhost.UDP, simhost.TCP)
}

func blockUDP(s *simulation, sc scene) {
	atHost := func(from, to *host) bool { return from == sc.host || to == sc.host }
	s.block(sc, linkDown, "UDP at "+sc.host.Name, atHost, simhost.UDP)
}

func blockTCP(s *simulation, sc scene) {
	s.block(sc, linkDown, fmt.Sprintf("TCP between %s and %s", sc.host, sc.other), sc.isPair, simhost.TCP)
}

func (sc scene) isPair(a, b *host) bool {
	return (a == sc.host && b == sc.other) || (a == sc.other && b == sc.host)
}

// block drops the packets of some protocols for a while, wherever between reports true.
func (s *simulation) block(sc scene, k kind, packets string, between func(from, to *host) bool, protocols ...simhost.Protocol) {
	defer s.disturb(disturbance{kind: k, host: sc.host, between: between}, "block "+packets, "unblock "+packets)()

	for _, from := range s.hosts {
		for _, to := range s.othersThan(from) {
			for _, p := range protocols {
				if between(from, to) {
					defer s.network.Block(p, from.Host, to.Host)()
				}
			}
		}
	}
	time.Sleep(sc.downtime())
}

// maxSegmentDelay is a little more than Linux needs to retransmit a lost segment.
const maxSegmentDelay = 250 * time.Millisecond

// delaySegments makes some of the TCP segments to one host late, so that its connections return in any order.
func delaySegments(s *simulation, sc scene) (end func()) {
	share := pick(sc.dice, []float64{0.1, 0.3, 0.5})
	late := func() time.Duration {
		if !sc.chance(share) {
			return 0
		}
		return sc.duration(maxSegmentDelay)
	}
	what := fmt.Sprintf("%.0f%% of the TCP segments to %s", 100*share, sc.host)
	return s.hinder(lateSegments, what, &simhost.Delay{Segment: late}, sc.host)
}

// slowDownChannels makes a host slow to handle the messages of some gossip and RPC channels, as if it were busy.
func slowDownChannels(s *simulation, sc scene) (end func()) {
	type selection struct {
		name     string
		includes func(channel string) bool
	}
	delay, salt := sc.scale(150*time.Millisecond, 800*time.Millisecond), sc.Uint32()
	all := selection{"all channels", func(string) bool { return true }}
	some := selection{"some channels", func(c string) bool { return crc32.Update(salt, crc32.IEEETable, []byte(c))%2 == 0 }}
	calls := selection{"the calls", func(c string) bool { return strings.HasSuffix(c, "-rpc") || c == "overweave-node" }}
	slow := pick(sc.dice, []selection{all, some, calls, calls})

	late := func(channel string) time.Duration {
		if channel == topologyChannel || !slow.includes(channel) {
			return 0
		}
		return delay
	}
	return s.hinder(slowChannels, fmt.Sprintf("%s of %s by %v", slow.name, sc.host, delay), &simhost.Delay{Channel: late}, sc.host)
}

const topologyChannel = "topology"

// delayRoutes makes all hosts slow to recompute their routes, as in a large mesh. Their links then work before
// they know the members and their short IDs.
func delayRoutes(s *simulation, sc scene) (end func()) {
	delay := sc.scale(80*time.Millisecond, maxSegmentDelay)
	late := func(channel string) time.Duration {
		if channel != topologyChannel {
			return 0
		}
		return delay
	}
	return s.hinder(lateRoutes, fmt.Sprint("the routes by ", delay), &simhost.Delay{Channel: late}, s.hosts...)
}

// hinder applies a delay to some hosts until end is called.
func (s *simulation) hinder(k kind, what string, delay *simhost.Delay, hosts ...*host) (end func()) {
	undo := []func(){s.disturb(disturbance{kind: k, host: hosts[0]}, "delay "+what, "no longer delay "+what)}
	for _, h := range hosts {
		undo = append(undo, h.AddDelay(delay))
	}

	return func() {
		for _, f := range undo {
			f()
		}
	}
}
