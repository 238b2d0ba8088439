package simulation

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/node"
)

// settle waits until the cluster has recovered from a round, and then judges the round.
func (s *simulation) settle() {
	if s.history.failed() {
		return // a daemon may be missing
	}

	// After this time no exception applies any more. A failed tunnel is held beside its replacement for longer.
	recovery := s.recoveryLimit()
	if len(s.timeline.of(stalled|pathDown)) > 0 {
		recovery = max(recovery, retain.SettleTime+s.failoverLimit())
	}
	time.Sleep(recovery - time.Since(s.timeline.lastRepair()))
	s.await("the cluster returns to its best paths", s.degradedPaths)
	s.await("all hosts use the same gateway", s.disagreements)

	s.checkBroadcasts()
	s.checkFrames()
	s.checkKernelForwarding()
	s.checkReplacements()
	s.checkTakeover(s.gateways.standbys)
	s.checkAddresses()

	s.gateways.standbys = s.standbys()
}

// await waits until there are no complaints, and reports a violation if that takes longer than settleLimit.
func (s *simulation) await(promise string, complaints func() []string) {
	began := time.Now()
	for list := complaints(); len(list) > 0; list = complaints() {
		if time.Since(began) > settleLimit {
			s.history.violate(time.Now(), promise, "after %v: %s", settleLimit, strings.Join(list, "; "))
			return
		}
		time.Sleep(time.Second)
	}
}

// degradedPaths describes the paths that are not direct, or do not use the best overlay.
func (s *simulation) degradedPaths() (list []string) {
	for _, h := range s.hosts {
		forwarder := h.Node().Parts().Switch.Forwarder()
		for _, other := range s.othersThan(h) {
			want := "sleeve2"
			if haveTunnel(h, other) {
				want = "fastdp2"
			}

			path := forwarder.Path(other.peer)
			if best := path.Best; !best.Works || best.Kind != "direct" || best.Overlay != want {
				list = append(list, fmt.Sprintf("%s to %s: %+v", h, other, path))
			}
		}
	}
	return list
}

// disagreements describes the hosts that use another gateway than the first host.
func (s *simulation) disagreements() (list []string) {
	want, _ := s.currentGateway(s.hosts[0])
	for _, h := range s.hosts {
		if got, _ := s.currentGateway(h); got != want {
			list = append(list, fmt.Sprintf("%s uses %v, but %s uses %v", h, got, s.hosts[0], want))
		}
	}
	return list
}

// checkBroadcasts checks that a broadcast from one workload reaches all other workloads once.
func (s *simulation) checkBroadcasts() {
	endpoints := s.workloads.running()
	if len(endpoints) == 0 {
		return
	}
	from := endpoints[len(endpoints)-1]

	time.Sleep(lookBack) // the routes follow a path that has just recovered
	f := s.traffic.broadcast(from)
	time.Sleep(lookBack)

	s.traffic.inspect(func() {
		for _, to := range endpoints {
			others := slices.DeleteFunc(slices.Clone(f.receivers), func(e *endpoint) bool { return e == to })
			copies := len(f.receivers) - len(others)
			if to != from && copies != 1 && from.Plugged() && to.Plugged() {
				s.history.violate(f.sent, "a broadcast arrives once", "%s got %d copies from %s", to, copies, from)
			}
		}
	})
}

// checkKernelForwarding checks that the flows between kernel tunnels no longer pass through user space.
func (s *simulation) checkKernelForwarding() {
	s.traffic.inspect(func() {
		at := time.Now().Add(-s.transitLimit())
		for _, f := range s.traffic.flows {
			if haveTunnel(f.from.host, f.to.host) && f.workedAt(at) && !f.wasInKernelAt(at) {
				latest := f.frames[len(f.frames)-1]
				s.history.violate(at, "frames return to the kernel", "the flow from %s to %s is in user space (%s)", f.from, f.to, latest.route())
			}
		}
	})
}

// checkEnd makes the checks that are needed only once.
func (s *simulation) checkEnd() {
	s.await("a guest has one host", s.misplacedGuests)
	for _, guest := range s.workloads.guests() {
		for _, h := range s.hostsOf(guest.ID) {
			if _, ok := s.attachGuest(h, guest, "resume", node.Request{}); !ok {
				s.history.violate(time.Now(), "a guest has one host", "%s cannot be resumed on %s", guest.ID, h)
			}
		}
	}
	s.await("no problem remains", s.problems)

	// This proves that an unencrypted frame would have been noticed.
	if s.password == "" && !s.traffic.exposed.Load() {
		s.history.violate(time.Now(), "the underlay is watched", "no frame was seen in a cluster without a password")
	}
}

// hostsOf returns the hosts that take themselves for the host of a guest.
func (s *simulation) hostsOf(id string) []*host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool {
		w, known := h.Node().Workload(id)
		return !known || w.Incoming
	})
}

func (s *simulation) misplacedGuests() (list []string) {
	for _, guest := range s.workloads.guests() {
		if hosts := s.hostsOf(guest.ID); len(hosts) != 1 {
			list = append(list, fmt.Sprintf("%s is on %v", guest.ID, hosts))
		}
	}
	return list
}

func (s *simulation) problems() (list []string) {
	for _, h := range s.hosts {
		for _, problem := range h.Node().Status().Problems {
			list = append(list, h.Name+": "+problem)
		}
	}
	return list
}
