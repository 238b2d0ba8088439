package simulation

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
)

// This file has scripts for faults that seeds find too rarely, and that no smaller test can cause.

// playScript runs a script in a settled cluster, in which each host has a container.
func playScript(t *testing.T, mode hostnet.Mode, hosts int, script func(*simulation)) {
	l := layout{
		delay:    time.Millisecond,
		password: "a password for the script",
		hosts:    slices.Repeat([]hostLayout{{mode: mode, handover: true}}, hosts),
	}

	report := play(t, l, func(s *simulation) {
		random := dice{rand.New(rand.NewPCG(0, 0))}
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
			playScript(t, mode, 3, func(s *simulation) {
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
	playScript(t, hostnet.ModeBridge, 3, func(s *simulation) {
		gateway, standby := s.hosts[0], s.hosts[1]
		for _, h := range []*host{gateway, standby} {
			addRoute(s, scene{host: h})
			time.Sleep(time.Second)
		}
		s.timeline.beginRound()

		slowCalls := func(channel string) time.Duration {
			if strings.HasSuffix(channel, "-rpc") {
				return time.Second
			}
			return 0
		}
		defer gateway.AddDelay(&simhost.Delay{Channel: slowCalls})()

		cut := disturbance{kind: linkDown, host: standby, between: scene{host: standby, other: gateway}.isPair}
		defer s.disturb(cut, "cut the link", "repair the link")()
		defer s.network.Block(simhost.UDP, standby.Host, gateway.Host)()
		defer s.network.Block(simhost.TCP, standby.Host, gateway.Host)()

		time.Sleep(300 * time.Millisecond)
		restart(s, scene{dice: dice{rand.New(rand.NewPCG(0, 0))}, host: standby, brief: true})
	})
}
