package simulation

import (
	"math/rand/v2"
	"slices"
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
