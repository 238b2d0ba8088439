package mesh

import (
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/peer"
)

// A leaf uses one connection, its uplink, for gossip, broadcasts and relayed frames, and keeps the other
// connections on standby. Section 14.8 of docs/protocol/weavenet-mesh.md has the rules.

// uplink is the state of the uplinks at either end. It belongs to the loop.
type uplink struct {
	offering loop.Task
	checking loop.Task

	current  *neighbour // nil unless the local peer is a leaf
	changeAt time.Time  // when a better connection takes over, if it is still better then; otherwise zero
}

// A grade tells how well a connection would serve as the uplink. Higher is better.
type grade int

const (
	gradeDead    grade = iota
	gradeLeaf          // the neighbour is a leaf too
	gradePending       // frames have not passed yet, or the neighbour says that they do not
	gradeTCP           // only the connection itself carries frames
	gradeDeadEnd       // the neighbour reaches no further peers, apart from leaves
	gradeCostly        // measurements have shown that another neighbour is much better
	gradeUnnamed       // no configured target leads to the neighbour
	gradeGood
)

func (r *routing) grade(n *neighbour) grade {
	toSelf, onwards := r.topo.Graph().Carries(n.name())
	switch {
	case n.unresponsive() || r.detector.HasFailed(n.name()):
		return gradeDead
	case n.leaf:
		return gradeLeaf
	case n.overTCP && !onwards:
		return gradePending
	case n.overTCP:
		return gradeTCP
	case !n.established || !toSelf:
		return gradePending
	case !onwards:
		return gradeDeadEnd
	case r.isCostly(n):
		return gradeCostly
	case !r.planner.Named(n.name()):
		return gradeUnnamed
	}
	return gradeGood
}

// isCostly reports whether the path to a neighbour has lost a trial against a relay, or is much longer than the
// path to another neighbour. Loss and queues on the leaf's own line cause neither.
func (r *routing) isCostly(n *neighbour) bool {
	if n.bundle == nil {
		return false
	}

	f := r.sw().Forwarder()
	path := f.Path(n.name())
	if path.Reason == string(paths.Costlier) {
		return true
	}

	// An idle link mistakes a queue that other links have caused for a longer path.
	length := path.Best.RTT - n.bundle.QueueDelay()
	for _, other := range r.neighbours {
		best := f.Path(other.name()).Best
		if !other.leaf && best.Works && best.Via == 0 && best.RTT > 0 && length > 2*best.RTT+uplinkMargin {
			return true
		}
	}
	return false
}

// checkUplink looks for new measurements and for a new address of the leaf, which cause no events. The idle links
// would otherwise announce that address only with their next heartbeat.
func (r *routing) checkUplink(now time.Time) {
	r.uplink.checking.Schedule(now.Add(uplinkDelay))

	for _, n := range r.neighbours {
		rerouted := n.Rerouted()
		if rerouted && !n.rerouted {
			r.sw().Forwarder().KeepBusy(n.name())
		}
		n.rerouted = rerouted
	}

	r.chooseUplink(now)
}

// chooseUplink moves a leaf to another connection if its uplink has closed or stays worse.
func (r *routing) chooseUplink(now time.Time) {
	if !r.cfg.Leaf || len(r.neighbours) == 0 {
		return
	}

	u := &r.uplink
	closed := u.current == nil || r.neighbours[u.current.name()] != u.current
	if closed {
		u.current = nil
	}

	best := u.current
	for _, n := range r.neighbours {
		if best == nil || r.grade(n) > r.grade(best) {
			best = n
		}
	}

	switch {
	case best == u.current:
		u.changeAt = time.Time{}
	case closed || !u.current.established || (!u.changeAt.IsZero() && !now.Before(u.changeAt)):
		u.current, u.changeAt = best, time.Time{}
		r.cfg.Log.Debug("uplink changed", "peer", best.name())
	default:
		r.testStandby(best, now)
	}

	// Leaves pass nothing on. Without a relay, the leaves of a site therefore use all their connections.
	for _, n := range r.neighbours {
		used := n == u.current || (n.leaf && u.current.leaf)
		if n.standby == used {
			n.standby = !used
			r.reroute(n)
			r.neighboursChanged()
		}
	}
}

// testRelays makes an idle leaf test its connections, because a peer that is cut off has reached it. The two
// probably share an uplink, whose failure the leaf would otherwise notice only after half a minute.
func (r *routing) testRelays(now time.Time) {
	r.detector.PingAll(now)

	if sw := r.sw(); sw != nil {
		for name := range r.neighbours {
			sw.Forwarder().KeepBusy(name)
		}
	}
}

// testStandby schedules the change to a connection, whose idle link has to prove meanwhile that it works.
func (r *routing) testStandby(n *neighbour, now time.Time) {
	u := &r.uplink
	if u.changeAt.IsZero() {
		u.changeAt = now.Add(uplinkDelay)
		if sw := r.sw(); sw != nil {
			sw.Forwarder().KeepBusy(n.name())
		}
	}
	r.refreshing.Schedule(u.changeAt)
}

// slowDownForLeaf sets the timers of a new connection if either end is a leaf.
func (c *core) slowDownForLeaf(n *neighbour) {
	timeout := n.timeout
	switch {
	case c.cfg.Leaf:
		timeout = c.cfg.FailureTimeout
	case !n.leaf:
		return
	}

	if c.cfg.Leaf && n.timeout > 0 {
		n.timeout = max(n.timeout, timeout)
	}

	// The heartbeats of the failure detector make pings unnecessary, if there are enough of them.
	if timeout > 0 && timeout <= transport.ReadTimeout {
		n.IdleHeartbeats = func() int { return leafIdleHeartbeats }
	}
}

// uplinks returns the neighbours, other than except, whose connection is the uplink of either end.
func (v *view) uplinks(except peer.Name) (names []peer.Name) {
	if len(v.graph.Leaves()) == 0 {
		return nil
	}

	self := v.graph.IsLeaf(v.graph.Own().Name)
	for name, n := range v.neighbours {
		if (self || n.leaf) && name != except && !v.graph.Silent(name) {
			names = append(names, name)
		}
	}
	return names
}

// greetUplinks sends the state over the connections that have just become an uplink, at either end. Gossip
// may have been lost with the previous uplink.
func (r *routing) greetUplinks() {
	for name, n := range r.neighbours {
		serving := (r.cfg.Leaf || n.leaf) && !r.topo.Graph().Silent(name)
		if serving && !n.serving {
			r.greeting = append(r.greeting, n)
		}
		n.serving = serving
	}
}

// reconcileUplinks begins a round of anti-entropy on the uplinks. The topology digest makes the other end send
// the gossip that waits for a batch. The channels compare their hashes a moment later, because a hash that
// differs costs a whole state.
func (r *routing) reconcileUplinks(now time.Time) {
	for _, n := range r.neighbours {
		if n.serving {
			n.Out.Release()
			r.tree.Compare(n.tree)
			r.uplink.offering.Schedule(now.Add(leafOfferDelay))
		}
	}
}

func (r *routing) offerOnUplinks(time.Time) {
	for _, n := range r.neighbours {
		if n.serving {
			r.channels.sendState(n)
		}
	}
}
