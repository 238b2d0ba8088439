package simulation

import (
	"testing"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// No exception applies to the frames that kernels carry while daemons are away for less than the hold time.
func TestAbsenceLosesNoFrame(t *testing.T) {
	stop := func(s *simulation, h *host) (end func()) {
		s.must(h.Stop(), "stop", h)
		return func() { s.startDaemon(h) }
	}
	kill := func(s *simulation, h *host) (end func()) {
		s.must(h.Kill(), "kill", h)
		return func() { s.startDaemon(h) }
	}

	absences := map[string]func(*simulation, *host) (end func()){
		"stop":  stop,
		"crash": kill,
		"its neighbour restarts meanwhile": func(s *simulation, h *host) func() {
			end := kill(s, h)
			time.Sleep(10 * time.Second)
			stop(s, s.hosts[1])()
			return end
		},
		"all daemons crash": func(s *simulation, _ *host) func() {
			for _, h := range s.hosts {
				kill(s, h)
			}
			return func() {
				for _, h := range s.hosts {
					s.startDaemon(h)
				}
			}
		},
	}

	for name, begin := range labtest.Sample(t, absences, "crash") {
		for _, mode := range []hostnet.Mode{hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN} {
			t.Run(name+"/"+string(mode), func(t *testing.T) {
				playScript(t, trio(mode), func(s *simulation) {
					began := time.Now()
					noteEnd := s.disturb(disturbance{kind: killed, host: s.hosts[0]}, name, "all daemons run")
					end := begin(s, s.hosts[0])
					time.Sleep(30 * time.Second)

					noteEnd()
					end()
					time.Sleep(10 * time.Second)
					checkWithoutExceptions(s, began)
				})
			})
		}
	}
}
