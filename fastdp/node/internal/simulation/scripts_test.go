package simulation

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
)

// This file has scripts for faults that seeds find too rarely, and that no smaller test can cause.

func fixedDice() dice { return dice{rand.New(rand.NewPCG(0, 0))} }

// cutBetween blocks all packets between two hosts until repair is called.
func cutBetween(s *simulation, a, b *host) (repair func()) {
	end := s.disturb(disturbance{kind: linkDown, host: a, between: scene{host: a, other: b}.isPair}, "cut the link", "repair the link")
	unblockUDP := s.network.Block(simhost.UDP, a.Host, b.Host)
	unblockTCP := s.network.Block(simhost.TCP, a.Host, b.Host)

	return func() {
		unblockUDP()
		unblockTCP()
		end()
	}
}

func trio(mode hostnet.Mode) []hostnet.Mode { return []hostnet.Mode{mode, mode, mode} }

// checkWithoutExceptions reports every frame since some time that has not arrived once and in time.
func checkWithoutExceptions(s *simulation, since time.Time) {
	s.traffic.inspect(func() {
		for _, f := range s.traffic.frames {
			if symptom := s.diagnose(f).symptom; symptom != 0 && f.sent.After(since) {
				s.reportFrames(symptom, []*frame{f})
			}
		}
	})
}

// addGateways gives the route an active gateway and a standby, and begins a new round.
func addGateways(s *simulation, gateway, standby *host) {
	for _, h := range []*host{gateway, standby} {
		addRoute(s, scene{host: h})
		time.Sleep(time.Second)
	}
	s.settle()
	s.timeline.beginRound()
}

// playScript runs a script in a settled cluster, in which each host has a container.
func playScript(t *testing.T, modes []hostnet.Mode, script func(*simulation)) {
	l := layout{delay: time.Millisecond, password: "a password for the script"}
	for _, mode := range modes {
		l.hosts = append(l.hosts, hostLayout{mode: mode, handover: true})
	}

	report := play(t, l, func(s *simulation) {
		random := fixedDice()
		for _, h := range s.hosts {
			s.addContainer(random.fork(), h, "")
		}
		s.settle()

		script(s)
		s.settle()
	})
	if report != "" {
		t.Error(report)
	}
}

// A restarted daemon reaches a peer via a relay first, and finds a direct path for a session.
func TestSessionLeavesFramesInKernel(t *testing.T) {
	for _, mode := range []hostnet.Mode{hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN} {
		t.Run(string(mode), func(t *testing.T) {
			playScript(t, trio(mode), func(s *simulation) {
				a, b := s.hosts[0], s.hosts[1]
				s.must(a.Stop(), "stop", a)
				time.Sleep(time.Second)

				defer s.network.Block(simhost.TCP, a.Host, b.Host)()
				s.startDaemon(a)
				s.await("a session begins", func() []string {
					forwarder := a.Node().Parts().Switch.Forwarder()
					if forwarder.Path(b.peer).Best.Kind == "session" {
						return nil
					}
					forwarder.NoteSent(s.workloads.running()[1].MAC, 1)
					return []string{"there is no session"}
				})

				time.Sleep(2 * lookBack)
				s.checkKernelForwarding()
			})
		})
	}
}

// A standby finds its gateway silent while its own daemon waits for the last frames before a stop.
func TestStoppingStandbyDoesNotTakeOver(t *testing.T) {
	playScript(t, trio(hostnet.ModeBridge), func(s *simulation) {
		gateway, standby := s.hosts[0], s.hosts[1]
		addGateways(s, gateway, standby)

		slowCalls := func(channel string) time.Duration {
			if strings.HasSuffix(channel, "-rpc") {
				return time.Second
			}
			return 0
		}
		defer gateway.AddDelay(&simhost.Delay{Channel: slowCalls})()

		defer cutBetween(s, standby, gateway)()

		time.Sleep(300 * time.Millisecond)
		restart(s, scene{dice: fixedDice(), host: standby, brief: true})
	})
}

// After a restart, sleeve2 reaches the relay before the tunnel does. The exceptions would excuse any
// frame, because the direct link is down.
func TestRelayedFramesArriveOnceAfterRestart(t *testing.T) {
	for name, restarted := range map[string]int{"sender": 0, "relay": 2} {
		t.Run(name, func(t *testing.T) {
			playScript(t, trio(hostnet.ModeBridgedFastdp), func(s *simulation) {
				defer cutBetween(s, s.hosts[0], s.hosts[1])()
				time.Sleep(10 * time.Second)

				h := s.hosts[restarted]
				defer h.AddDelay(&simhost.Delay{Segment: func() time.Duration { return 100 * time.Millisecond }})()
				began := time.Now()
				restart(s, scene{dice: fixedDice(), host: h, brief: true})
				time.Sleep(3 * time.Second)
				checkWithoutExceptions(s, began)
			})
		})
	}
}

// A daemon adopts a flow that leads to a relay, and then finds a direct path in user space.
func TestFormerRelayGetsNoCopies(t *testing.T) {
	modes := []hostnet.Mode{hostnet.ModeBridgedFastdp, hostnet.ModeBridge, hostnet.ModeBridgedFastdp}
	playScript(t, modes, func(s *simulation) {
		a, relay := s.hosts[0], s.hosts[2]
		repair := cutBetween(s, a, s.hosts[1])
		time.Sleep(10 * time.Second)

		end := s.disturb(disturbance{kind: stopped, host: a}, "stop a", "start a")
		s.must(a.Stop(), "stop", a)
		repair()
		time.Sleep(time.Second)

		defer relay.AddDelay(&simhost.Delay{Segment: func() time.Duration { return 100 * time.Millisecond }})()
		end()
		began := time.Now()
		s.startDaemon(a)
		time.Sleep(3 * time.Second)
		checkWithoutExceptions(s, began)
	})
}

// Few seeds have a round in which checkTakeover can judge the time.
func TestStandbyTakesOverInTime(t *testing.T) {
	for _, mode := range modes {
		t.Run(string(mode), func(t *testing.T) {
			playScript(t, trio(mode), func(s *simulation) {
				gateway := s.hosts[0]
				addGateways(s, gateway, s.hosts[1])

				end := s.disturb(disturbance{kind: poweredOff, host: gateway}, "power off a", "boot and start a")
				s.must(gateway.PowerOff(), "power off", gateway)
				time.Sleep(2 * s.takeoverLimit())

				end()
				gateway.PowerOn()
				s.startDaemon(gateway)
			})
		})
	}
}

// A connection times out while its link still carries frames. They move to a relay without waiting for a session.
func TestEndOfConnectionDelaysNoFrame(t *testing.T) {
	playScript(t, trio(hostnet.ModeBridge), func(s *simulation) {
		a, b, relay := s.hosts[0], s.hosts[1], s.hosts[2]
		defer relay.AddDelay(&simhost.Delay{Segment: func() time.Duration { return 100 * time.Millisecond }})()

		began := time.Now()
		end := s.disturb(disturbance{kind: linkDown, host: a, between: scene{host: a, other: b}.isPair}, "block TCP", "unblock TCP")
		defer end()
		defer s.network.Block(simhost.TCP, a.Host, b.Host)()

		time.Sleep(70 * time.Second)
		checkWithoutExceptions(s, began)
	})
}

// A silent guest migrates while the daemon of a third host is down, and that host still has the old location.
func TestReturningHostFindsMovedGuest(t *testing.T) {
	for _, mode := range []hostnet.Mode{hostnet.ModeBridge, hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN} {
		t.Run(string(mode), func(t *testing.T) {
			playScript(t, trio(mode), func(s *simulation) {
				a, source, target := s.hosts[0], s.hosts[1], s.hosts[2]
				s.createNetwork(source, "lab")
				s.addGuest(scene{dice: fixedDice(), host: source}, "lab")
				guest := s.workloads.guests()[0]
				s.settle()

				end := s.disturb(disturbance{kind: stopped, host: a}, "stop a", "start a")
				s.must(a.Stop(), "stop", a)
				migrate(s, scene{dice: fixedDice(), host: target}, guest)
				time.Sleep(time.Second)
				s.startDaemon(a)
				end()

				time.Sleep(3 * time.Second)
				if at, _ := a.Node().Parts().Switch.Forwarder().Station(guest.at.MAC); at != target.peer {
					t.Errorf("the guest is on %s, but %s sends its frames to %s", target.peer, a, at)
				}
			})
		})
	}
}
