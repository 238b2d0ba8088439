package mesh

import (
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// routing derives everything that follows from the topology: the local entry, the view, the data
// plane's routes and membership events. It belongs to the loop.
type routing struct {
	*core
	channels *channelSet
	members  *membership

	// isolated is set while all neighbours appear to have failed. In that case the local network is
	// down, rerouting cannot help, and no connection is advertised as failed.
	isolated bool
	greeting []*neighbour       // new neighbours that are waiting for the state of all channels
	shortIDs *topology.ShortIDs // as the data plane last received them
	standing standing           // likewise
	cost     time.Duration      // of the last refresh

	restarts *restarts
	uplink   uplink

	shed        func(time.Time)   // looks for connections to close
	dial        func(dial.Target) // runs a connection; nil before Run
	directDials map[peer.Name]*directDial

	advertising, collecting, refreshing, repeating, redialling loop.Task
}

func newRouting(c *core, channels *channelSet) *routing {
	r := &routing{core: c, channels: channels}
	r.members = newMembership(c, channels, r.announceNow, r.refresh, r.setStalled)
	r.planner.Health = r.members
	r.restarts = newRestarts(c, func() { r.updateDataPlane(false) })
	r.advertising.Run, r.collecting.Run = r.advertise, r.collect
	r.uplink.offering.Run = r.offerOnUplinks
	r.uplink.checking.Run = r.checkUplink
	r.redialling.Run = r.dialDirectPaths
	r.refreshing.Run = func(time.Time) { r.refresh() }
	r.repeating.Run = func(time.Time) {
		for _, c := range channels.all() {
			c.repeatBroadcasts()
		}
	}
	channels.changed = func() { r.advertising.Throttle(filterInterval(r.topo.Size(), len(channels.all()))) }
	r.updateDataPlane(true)
	return r
}

// neighboursChanged schedules an update of the local entry for the end of the current batch of events.
func (r *routing) neighboursChanged() { r.advertising.Schedule(time.Now()) }

// neighbourAdded is like neighboursChanged for a new connection, or for its data plane becoming
// established. If other routes lead to the neighbour already, a large mesh is told only once the
// connections to all adjacent peers work, or after a delay, so that one update covers all of them. Under
// overload, the round trips of the handshakes take longer.
func (r *routing) neighbourAdded(now time.Time, needed bool) {
	pending := func(name peer.Name) bool { return !r.connected(name) || !r.neighbours[name].established }
	if needed || r.topo.Size() < topology.LargeMesh || r.planner.Sparse() && !slices.ContainsFunc(r.planner.Adjacent(), pending) {
		r.neighboursChanged()
		return
	}
	r.advertising.Schedule(now.Add(advertiseDelay(r.topo.Size()) + 4*r.tree.Backoff()))
	r.publishNeighbours(now)
}

// topologyChanged schedules the work that follows an update from a neighbour.
func (r *routing) topologyChanged(now time.Time) {
	r.noteOverload(now)
	r.planner.Observe(now)
	r.checkShortID(now)
	r.refreshSoon(now)
	r.collecting.Schedule(now.Add(collectDelay(r.topo.Size())))
}

// advertise writes the current connections into the local entry and announces it.
func (r *routing) advertise(now time.Time) {
	r.chooseUplink(now)
	r.advertising.Cancel()
	var list []byte
	for _, name := range slices.Sorted(maps.Keys(r.neighbours)) {
		n := r.neighbours[name]
		list = topology.AppendConn(list, topology.Conn{
			Remote: name, Outbound: n.Outbound, Address: topology.AddressOf(n.Remote),
			Established: n.established && !n.loss.withdrawn && !n.standby && (n.failure == nil || r.isolated),
		})
	}
	r.topo.SetOwn(func(own *topology.Entry) { own.Conns, own.Details = topology.ConnList(list), r.members.details() })
	r.tree.Announce(now, r.cfg.Name)
	r.redialling.Schedule(now)
	if r.topo.Size() < topology.LargeMesh && r.simulatedDelay(wire.TopologyChannel) == 0 {
		r.refresh()
		return
	}
	r.publishNeighbours(now)
}

// publishNeighbours updates the neighbours in the view immediately, and the graph soon.
func (r *routing) publishNeighbours(now time.Time) {
	r.view.Store(&view{graph: r.topo.Graph(), neighbours: maps.Clone(r.neighbours)})
	r.changed.Notify()
	r.refreshSoon(now)
}

// announceNow is like advertise, but bypasses the rate limit of announcements.
func (r *routing) announceNow() {
	r.advertise(time.Now())
	r.tree.AnnounceNow()
}

func (r *routing) refreshSoon(now time.Time) {
	delay := routesDelay(r.topo.Size(), r.cost) + r.tree.Backoff() + r.simulatedDelay(wire.TopologyChannel)
	r.refreshing.Schedule(now.Add(delay))
}

// refresh rebuilds the graph and publishes it.
func (r *routing) refresh() {
	r.refreshing.Cancel()
	start, prev := time.Now(), r.topo.Graph()
	rerouted := r.topo.Rebuild(r.sw() != nil)
	r.planner.Observe(start)
	r.view.Store(&view{graph: r.topo.Graph(), neighbours: maps.Clone(r.neighbours)})
	r.greetUplinks()
	// The state goes out only now that the view includes the new neighbours. Otherwise a broadcast
	// that a channel makes just after producing its state would miss them.
	for _, n := range r.greeting {
		r.channels.sendState(n)
	}
	r.greeting = nil
	r.forwardEarly()
	r.scheduleRepeats(prev, start)
	r.channels.notifyMembers(r.topo.Graph().Added(prev), true)
	r.members.publish()
	r.changed.Notify()
	r.updateDataPlane(rerouted)
	r.avoidLossyLinks(start)
	r.chooseUplink(start)
	if r.topo.Graph() != prev {
		r.planner.Replan()
		r.redialling.Schedule(start)
		if r.cfg.Leaf {
			r.shed(start) // the new routes may make a connection unnecessary
		}
		for _, c := range r.channels.all() {
			c.supplyMissed(prev)
		}
	}
	r.cost = time.Since(start)
}

// scheduleRepeats arranges for recent broadcasts to be repeated if the change from prev may have lost some.
func (r *routing) scheduleRepeats(prev *topology.Graph, now time.Time) {
	g := r.topo.Graph()
	if !r.planner.Sparse() {
		if !g.SameDetours(prev) {
			r.repeating.Schedule(now)
		}
		return
	}

	// In a sparse mesh, any change can make two relays disagree about a broadcast tree for a moment.
	grown := r.planner.GrowingUntil()
	if g == prev || grown.After(now) {
		return
	}

	// When the growth ends, all peers dial their successors. Until a peer has heard of the others' new
	// connections, it takes every new neighbour for its child in almost every tree.
	if settled := grown.Add(repeatInterval); settled.After(now) {
		r.repeating.Schedule(settled)
		return
	}

	r.repeating.Throttle(repeatInterval)
}

// updateDataPlane hands over new routes only if something has changed, because new routes make the
// data plane revalidate all of its flows.
func (r *routing) updateDataPlane(rerouted bool) {
	if r.sw() == nil {
		return
	}
	ids, now := r.topo.ShortIDs(), r.members.standing(r.restarts.stopping())
	if rerouted || ids != r.shortIDs || !now.equal(r.standing) {
		r.shortIDs, r.standing = ids, now
		r.sw().Forwarder().SetRoutes(&frameRoutes{topology.NewRoutes(r.topo.Graph(), ids), now})
	}
}

// collect removes the peers that have become unreachable.
func (r *routing) collect(now time.Time) {
	if r.departing() {
		return
	}
	// Removing a peer whose neighbour's entry is still on the way would only make anti-entropy fetch it
	// again. A peer that joins a settled mesh must not wait, or it would return departed peers to the
	// neighbours that removed them. A peer without neighbours cannot expect any entries.
	if r.topo.Size() >= topology.LargeMesh && len(r.neighbours) > 0 && r.topo.Incomplete() && r.planner.GrowingUntil().After(now) {
		r.collecting.Schedule(now.Add(collectDelay(r.topo.Size())))
		return
	}
	if r.topo.Stale() {
		r.refresh()
	}
	gone := r.topo.Collect(r.topo.Graph())
	if len(gone) == 0 {
		return
	}
	r.planner.PeersRemoved(r.topo.Graph(), gone)
	r.refresh()
	names := make([]peer.Name, len(gone))
	for i, e := range gone {
		names[i] = e.Name
		r.members.noteRemoved(e)
		r.vanished.add(e)
		if sw := r.sw(); sw != nil {
			sw.Forwarder().ForgetPeer(e.Name)
		}
	}
	r.cfg.Log.Debug("peers gone", "peers", names)
	r.channels.notifyMembers(names, false)
	r.detector.PeersRemoved(now)
	r.checkShortID(now)
	r.planner.Replan()
}

func (r *routing) checkShortID(now time.Time) {
	if r.topo.ResolveShortID() {
		r.tree.Announce(now, r.cfg.Name)
		r.refreshSoon(now)
	}
}
