package mesh

import (
	"time"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/overlay"
)

// health follows the data plane's reports about neighbours and routes around dead hosts.
//
// A host that loses power keeps its TCP connections until they time out, but the data plane notices
// the silence within seconds. From then on, frames for other peers must not be routed via that host.
// Its connection stays open, so that after a short outage everything continues as before.
type health struct {
	*core
	routing   *routing
	allFailed time.Time // when all neighbours last appeared to have failed; belongs to the loop
}

// report handles an event from a neighbour's data plane. It does not wait for the loop, because the
// data plane may hold locks that the loop needs.
func (h *health) report(n *neighbour, e overlay.Event) {
	switch e.Kind {
	case overlay.Established:
		h.loop.Do(func() {
			if h.neighbours[n.name()] == n && !n.established {
				n.established = true
				h.routing.neighboursChanged()
			}
		})
	case overlay.OnHold:
		h.loop.Do(func() {
			n.reports++
			report := n.reports
			n.SendHeartbeat() // gives the remote kernel something to acknowledge
			h.workers.Go(func() { h.watch(n, report) })
		})
	case overlay.Healthy:
		h.loop.Do(func() {
			n.reports++
			h.setFailed(n, false)
		})
	case overlay.Failed:
		n.Fail(e.Err)
	}
}

// watch examines the TCP connection of a silent neighbour until its host responds, or until a newer
// report arrives. The kernel of a peer that is merely busy or suspended still acknowledges data.
func (h *health) watch(n *neighbour, report int) {
	bound := h.cfg.Listen.Addr().IsValid() && !h.cfg.Listen.Addr().IsUnspecified()
	for failed := true; failed && loop.Sleep(n.Context(), ackInterval); {
		failed = n.Unanswered()
		if failed && !bound && n.Rerouted() {
			n.Fail(reason.Rerouted)
		}
		<-h.loop.Do(func() {
			if n.reports != report {
				failed = false
				return
			}
			h.setFailed(n, failed)
		})
	}
}

// setFailed records whether a neighbour's host is dead. Its connection is then advertised as not
// established, so that all peers route around it.
func (h *health) setFailed(n *neighbour, failed bool) {
	changed, wasIsolated := n.failed != failed, h.routing.isolated
	n.failed = failed
	if h.routing.isolated = h.isolated(); changed || h.routing.isolated != wasIsolated {
		h.routing.neighboursChanged()
	}
}

// isolated reports whether all neighbours appear to have failed, or did a moment ago: when the local
// network comes back, the neighbours are heard again one by one.
func (h *health) isolated() bool {
	for _, n := range h.neighbours {
		if !n.failed {
			return time.Since(h.allFailed) < ackInterval
		}
	}
	h.allFailed = time.Now()
	return true
}
