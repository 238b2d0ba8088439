package mesh

import (
	"time"

	"github.com/overweave/overweave/mesh/internal/detector"
	"github.com/overweave/overweave/mesh/internal/dial"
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
	if n.silent() == n.listedSilent {
		return
	}
	n.listedSilent = n.silent()
	r.tree.SetStalled(n.tree, n.listedSilent)
	r.neighboursChanged()
}

// maxDirectDials limits the connections that a leaf or a peer of a sparse mesh opens in dialDirectPaths. Such
// a peer may have hundreds of sessions, and a few neighbours are enough to carry its gossip.
const maxDirectDials = 4

// dialDirectPaths connects to the peers that messages no longer reach, although a session has a direct
// path to them. Two hosts on one LAN that knew each other only through a relay thus become neighbours
// when that relay fails. Across NAT the attempt fails, and only the session remains.
func (r *routing) dialDirectPaths() {
	if r.cfg.Switch == nil || r.dial == nil {
		return
	}

	for _, s := range r.cfg.Switch.Sessions() {
		if !s.Direct || r.connected(s.Peer) || r.dialing[s.Peer] || !r.needsDirectDial(s.Peer) {
			continue
		}

		target := dial.Replacement(s.Link.Remote)
		target.Direct = true // the peer may have been removed from the topology by the time it answers
		r.dialing[s.Peer] = true
		r.workers.Go(func() {
			r.dial(target)
			r.loop.Do(func() { delete(r.dialing, s.Peer) })
		})
	}
}

// needsDirectDial reports whether messages to a peer that is not a neighbour need a new connection.
func (r *routing) needsDirectDial(name peer.Name) bool {
	g := r.topo.Graph()
	if !r.planner.Sparse() && !r.cfg.Leaf && !g.IsLeaf(name) {
		hop := r.view.Load().nextHop(name)
		return hop == nil || !r.connected(hop.name()) || hop.silent()
	}

	// A leaf has a standby connection, and a sparse mesh replaces a lost neighbour by itself. They keep
	// their connections few, and dial only if no route remains.
	if len(r.dialing) >= maxDirectDials {
		return false
	}
	if !g.Reaches(name) {
		return true
	}
	for _, n := range r.neighbours {
		if !n.unresponsive() {
			return false
		}
	}
	return true
}
