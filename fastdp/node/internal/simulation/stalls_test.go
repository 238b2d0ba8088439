package simulation

import (
	"slices"
	"testing"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// The hosts find their links down at different times, so frames move to a relay that is stalled too, and
// arrive there after the routes have changed again.
func TestStallingUplinkDeliversFramesOnce(t *testing.T) {
	for _, mode := range modes {
		t.Run(string(mode), func(t *testing.T) {
			playScript(t, trio(mode), func(s *simulation) {
				h, began := s.hosts[0], time.Now()
				atHost := func(a, b *host) bool { return a == h || b == h }

				// The uneven lengths let the stalls begin and end at different phases of the probes.
				for _, millis := range []time.Duration{1500, 730, 910, 1130} {
					end := s.disturb(disturbance{kind: partitioned, host: h, between: atHost}, "stall the uplink", "resume it")
					s.network.StallUplink(h.Host, millis*time.Millisecond)
					end()
					time.Sleep(3 * time.Second)
				}

				checkSymptoms(s, began, lost|duplicated)
			})
		})
	}
}

// The kernel of a frozen daemon accepts frames only through the tunnels that they have used before.
func TestFramesStayInTunnelToFrozenDaemon(t *testing.T) {
	labtest.Heavy(t)

	const ovs, vxlan = hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN
	for name, modes := range map[string][]hostnet.Mode{
		"Open vSwitch":        trio(ovs),
		"relay in user space": {ovs, ovs, hostnet.ModeBridge},
		"VXLAN":               {vxlan, vxlan, hostnet.ModeBridge},
	} {
		t.Run(name, func(t *testing.T) { playScript(t, modes, freezeNeighbour) })
	}
}

func freezeNeighbour(s *simulation) {
	sender, frozen, began := s.hosts[0], s.hosts[1], time.Now()

	// The sender hears late that the relay has lost its link too.
	defer sender.AddDelay(&simhost.Delay{Segment: func() time.Duration { return maxSegmentDelay }})()

	end := s.disturb(disturbance{kind: stalled, host: frozen}, "stall b", "resume b")
	resume := frozen.Stall()
	time.Sleep(3 * time.Second)
	resume()
	end()
	ended := time.Now()
	time.Sleep(time.Second)

	// A simulated stall does not stop timers, so the frozen daemon may change its own kernel. Therefore
	// this judges the path of the frames, and not their delay.
	isDetour := func(st step) bool {
		return st.at != frozen.Host && st != step{sender.Host, simhost.Tunnelled}
	}
	s.traffic.inspect(func() {
		for _, f := range s.traffic.frames {
			judged := f.flow != nil && f.from.host == sender && f.to.host == frozen && f.sent.After(began) && f.sent.Before(ended)
			if judged && (len(f.receivers) != 1 || slices.ContainsFunc(f.steps, isDetour)) {
				s.history.violate(f.sent, "frames stay in the tunnel", "%d copies have arrived (%s)", len(f.receivers), f.route())
			}
		}
	})
}

// checkSymptoms is like checkWithoutExceptions, but reports only some symptoms.
func checkSymptoms(s *simulation, since time.Time, symptoms symptom) {
	s.traffic.inspect(func() {
		for _, f := range s.traffic.frames {
			if symptom := s.diagnose(f).symptom; symptom&symptoms != 0 && f.sent.After(since) {
				s.reportFrames(symptom, []*frame{f})
			}
		}
	})
}
