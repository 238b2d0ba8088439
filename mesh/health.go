package mesh

import (
	"context"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// health follows the data plane's reports about the paths to neighbours.
//
// A path and a connection fail independently. When a path is down, its connection is advertised as
// not established, so that all peers route around it; the connection stays open, and after a short
// outage everything continues as before. When a path works but its connection does not, the connection
// is replaced.
type health struct {
	*core
	routing   *routing
	replace   func(*neighbour) // dials a connection that supersedes the neighbour's
	allFailed time.Time        // when all neighbours last appeared to have failed; belongs to the loop

	// These fields belong to the loop.
	pathLog  pathLog
	logTimer *time.Timer // calls flushOverdue; nil until a path has failed
}

// report handles an event from a neighbour's data plane. It does not wait for the loop, because the
// data plane may hold locks that the loop needs.
func (h *health) report(n *neighbour, e overlay.Event) {
	h.loop.Do(func() {
		if h.neighbours[n.name()] != n {
			return
		}
		h.setOverTCP(n, e)
		switch e.Kind {
		case overlay.Established:
			n.established = true
			h.logPath(n) // the path of the previous connection may have been down
			// A direct route in the graph stems from the previous connection, and is about to disappear.
			hop, routed := h.topo.Graph().FrameHop(n.name())
			h.routing.neighbourAdded(time.Now(), !routed || hop == n.name())
		case overlay.Down:
			h.setFailure(n, e.Err)
			h.examine(n, func(ctx context.Context) { h.watchSilence(ctx, n, e.Err) })
		case overlay.OnHold:
			h.examine(n, func(ctx context.Context) { h.watchSilence(ctx, n, nil) })
		case overlay.Up, overlay.Healthy:
			h.setFailure(n, nil)
			since, punctual := time.Now(), !h.planner.Sparse()
			h.examine(n, func(ctx context.Context) { h.watchRecovery(ctx, n, since, punctual) })
		}
	})
	if e.Kind == overlay.Failed {
		n.Fail(e.Err)
	}
}

// setOverTCP records whether the connection to a neighbour carries frames itself.
func (h *health) setOverTCP(n *neighbour, e overlay.Event) {
	if e.Fallback == n.overTCP {
		return
	}
	n.overTCP = e.Fallback
	if !n.overTCP {
		n.leftTCP = time.Now()
	}
	h.routing.neighboursChanged()
}

// examine runs watch in the background, and cancels the neighbour's previous watch.
func (h *health) examine(n *neighbour, watch func(context.Context)) {
	if n.stopWatch != nil {
		n.stopWatch()
	}
	ctx, cancel := context.WithCancel(n.Context())
	n.stopWatch = cancel
	n.SendHeartbeat() // gives the remote kernel something to acknowledge
	h.workers.Go(func() { watch(ctx) })
}

// watchSilence examines the TCP connection of a neighbour whose link has gone silent.
//
// down is the data plane's verdict. It is nil for a peer without fast failover, whose frames have
// moved to an overlay that nobody has tested. Such a peer has failed if its kernel does not acknowledge
// TCP data either; the kernel of a peer that is merely busy or suspended still does.
func (h *health) watchSilence(ctx context.Context, n *neighbour, down error) {
	bound := h.cfg.Listen.Addr().IsValid() && !h.cfg.Listen.Addr().IsUnspecified()
	for loop.Sleep(ctx, ackInterval) {
		failure := down
		if n.Unanswered() {
			if !bound && n.Rerouted() {
				n.Fail(reason.ErrRerouted)
			}
			if failure == nil {
				failure = reason.ErrHostSilent
			}
		}
		<-h.loop.Do(func() {
			if ctx.Err() == nil {
				h.setFailure(n, failure)
			}
		})
		if failure == nil {
			return
		}
	}
}

// watchRecovery replaces the connection to a neighbour whose path works while TCP does not. The path
// may have moved to other addresses, or TCP may have backed off for a minute during the outage. Only
// the end that dialled does so, because the other end may be unable to.
//
// If only the other end has backed off, its kernel still acknowledges our ping, but nothing has arrived
// since the path recovered. That counts only if the neighbour should be punctual: in a sparse mesh it is
// more likely to be overloaded, and a handshake would add to its load.
func (h *health) watchRecovery(ctx context.Context, n *neighbour, since time.Time, punctual bool) {
	for range stallChecks {
		if !n.Outbound || !n.fastFailover {
			return
		}

		// On a congested line, a new handshake would only add to the queue.
		if !loop.Sleep(ctx, max(stallInterval, stallTrips*n.bundle.Status().RTT)) {
			return
		}
		if n.Unanswered() || punctual && n.Heard().Before(since) {
			h.replace(n) // blocks until the new connection fails or closes
		}
	}
}

// setFailure records why no path to a neighbour works; failure is nil if a path works.
func (h *health) setFailure(n *neighbour, failure error) {
	changed, wasIsolated := (n.failure == nil) != (failure == nil), h.routing.isolated
	n.failure = failure
	h.routing.reroute(n)
	h.logPath(n)
	if changed {
		h.cfg.Log.Debug("direct path changed", "up", failure == nil, "peer", n.name(), "err", failure)
	}
	if changed && failure != nil {
		h.tree.PathFailed(n.tree)
	}
	if h.routing.isolated = h.isolated(); changed || h.routing.isolated != wasIsolated {
		h.routing.neighboursChanged()
	}
}

// logPath tells the path log about the current state of the path to a neighbour.
func (h *health) logPath(n *neighbour) {
	state := pathUp
	switch {
	case n.failure == nil:
	case n.overTCP:
		state = pathOverTCP
	default:
		state = pathDown
	}

	changed := h.pathLog.update(time.Now(), n.name(), state, n.failure)
	if changed {
		h.flushPathLog()
	}
}

// flushPathLog writes the messages that are due, and sets the timer for the next message.
func (h *health) flushPathLog() {
	next := h.pathLog.flush(time.Now(), h.cfg.Log, h.neighbours)
	switch {
	case next.IsZero():
	case h.logTimer == nil:
		h.logTimer = time.AfterFunc(time.Until(next), h.flushOverdue)
	default:
		h.logTimer.Reset(time.Until(next))
	}
}

// flushOverdue writes the messages that have waited. It runs outside the loop, because the status of a link
// takes the data plane's locks.
func (h *health) flushOverdue() {
	if h.hasStopped() {
		return
	}

	var heldDown []peer.Name
	isHeldDown := func(link overlay.LinkStatus) bool { return link.HeldDown }
	for name, n := range h.view.Load().neighbours {
		if n.bundle != nil && slices.ContainsFunc(n.bundle.Statuses(), isHeldDown) {
			heldDown = append(heldDown, name)
		}
	}

	h.loop.Do(func() {
		if h.departing() {
			return
		}
		for _, name := range heldDown {
			h.pathLog.excuse(time.Now(), name)
		}
		h.flushPathLog()
	})
}

// isolated reports whether all neighbours appear to have failed, or did a moment ago: when the local
// network comes back, the neighbours are heard again one by one.
func (h *health) isolated() bool {
	for _, n := range h.neighbours {
		if n.overTCP {
			return false
		}
	}
	for _, n := range h.neighbours {
		if n.failure == nil {
			return time.Since(h.allFailed) < ackInterval
		}
	}
	h.allFailed = time.Now()
	return true
}
