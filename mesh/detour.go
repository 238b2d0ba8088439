package mesh

import (
	"time"

	"github.com/overweave/overweave/mesh/internal/detector"
	"github.com/overweave/overweave/mesh/peer"
)

// A connection that has gone silent stays open for a minute, in case it recovers. Meanwhile the local
// entry lists it as silent, and all peers route unicasts, streams and broadcasts around it.

// silent reports whether messages should avoid the connection: either the neighbour does not answer
// pings, or the data plane has found that no direct path works, not even TCP. It must be called on the loop.
// The standby connection of a leaf is silent too.
func (n *neighbour) silent() bool { return n.standby || n.unresponsive() }

func (n *neighbour) unresponsive() bool { return n.stalled || (n.failure != nil && !n.overTCP) }

// sendingTo returns the neighbour to which a unicast for a peer is about to be sent, or nil if there is
// no route.
func (c *core) sendingTo(to peer.Name) *neighbour {
	n := c.view.Load().nextHop(to)
	if n != nil {
		c.markBusy(n)
		if n.leaf {
			n.Out.Release() // the message may refer to gossip that the leaf has not got yet
		}
	}
	return n
}

// markBusy has the failure detector watch a connection that is carrying messages.
func (c *core) markBusy(n *neighbour) {
	age, last := time.Since(n.Started), n.busyAt.Load()
	if n.timeout == 0 || last != 0 && age-time.Duration(last) < detector.BusyInterval(n.timeout) || !n.busyAt.CompareAndSwap(last, int64(age)) {
		return
	}
	c.loop.Do(func() { c.detector.Busy(n.name(), n.Started.Add(age)) })
}

// setStalled records whether a neighbour has stopped answering pings.
func (r *routing) setStalled(name peer.Name, stalled bool) {
	n := r.neighbours[name]
	n.stalled = stalled
	r.reroute(n)
}

// reroute announces that a connection has gone silent or has recovered, unless that is already announced.
func (r *routing) reroute(n *neighbour) {
	// A standby connection is silent in any case, but a leaf is cut off when that connection fails too.
	if n.standby {
		r.planner.Replan()
	}

	if n.silent() == n.listedSilent {
		return
	}
	n.listedSilent = n.silent()
	r.tree.SetStalled(n.tree, n.listedSilent)
	r.neighboursChanged()
}
