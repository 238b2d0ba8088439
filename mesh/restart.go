package mesh

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/bootid"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	// stopTimeout limits each of the two steps of PrepareRestart. Frames wait meanwhile, but only a frozen
	// neighbour makes a step take that long.
	stopTimeout = 500 * time.Millisecond
	// relayedStopTimeout is how long a peer that has passed on a stop notice waits for the confirmations.
	relayedStopTimeout = 100 * time.Millisecond
)

// PrepareRestart announces that this peer is about to stop and may return. A [DataPlane] calls it just before
// it stops the mesh, and calls [Router.Resume] in the next run; package mesh/dataplane does both. It takes four round trips and a
// write to [Config.Store], and little more than a second at most.
//
// The other peers route around this peer, hold their frames for it, and reconnect as soon as it listens
// again; see [vswitch.Forwarder.Expect]. PrepareRestart then closes the switch's port without losing a
// frame; see [vswitch.Switch.Drain]. If this peer does not return, the others treat it like any peer that
// has stopped. Weave Net peers do not receive the announcement.
//
// PrepareRestart stores the addresses of the neighbours and the FDB. If the store is slow, Run waits for that write
// instead. The result reports whether the stop was announced. PrepareRestart does nothing if the router is not
// running, has no switch, or has no store from which the next run could resume.
func (r *Router) PrepareRestart(ctx context.Context) (announced bool) {
	if r.cfg.Store == nil {
		return false
	}

	var confirmed chan struct{}
	var saved resumeState
	<-r.loop.Do(func() {
		if r.started() && !r.departing() && r.sw() != nil {
			saved, confirmed = r.resumeState(), r.routing.restarts.announce()
		}
	})
	if confirmed == nil {
		return false
	}
	select {
	case <-confirmed:
	case <-ctx.Done():
	case <-r.stopped:
	}
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	r.sw().Drain(ctx)

	saved.Boot = bootid.Read("")
	r.records.saveBriefly(record.Restart, saved.encode(r.sw().Forwarder().MACs()))
	return true
}

// Restarting reports whether the current instance of a peer has announced its stop, or has closed its connection
// to this peer, within the last [vswitch.RestartTimeout]. Unlike a peer that has fallen silent, such a peer
// has a working host, and may be about to return. If a new connection has replaced the old connection, the
// result is true until frames pass again.
func (r *Router) Restarting(name peer.Name) (restarting bool) {
	<-r.loop.Do(func() { restarting = r.routing.restarts.hasEnded(name, time.Now()) })
	return restarting
}

// restarts passes on the stop notices of peers, and prepares for their return. Section 6 of
// docs/protocol/failover.md has the protocol. It belongs to the loop.
type restarts struct {
	*core
	publish func() // passes the result of stopping to the data plane
	// A peer in a restart loop has several notices, because the routes may still lead to an earlier instance.
	notices map[wire.Stop]*stopNotice
	closed  map[wire.Stop]time.Time // when an instance closed or replaced its connection to this peer
	task    loop.Task
}

// A stopNotice is the announcement that one instance of a peer is stopping.
type stopNotice struct {
	wire.Stop
	expires time.Time

	unconfirmed []*neighbour // the neighbours to which the notice was passed on
	deadline    time.Time    // for their confirmations
	confirm     func()       // reports that all peers behind this peer have the notice; nil afterwards
}

func newRestarts(c *core, publish func()) *restarts {
	r := &restarts{core: c, publish: publish, notices: map[wire.Stop]*stopNotice{}, closed: map[wire.Stop]time.Time{}}
	r.task.Run = r.advance
	return r
}

// announce sends this peer's notice to all neighbours. The result is closed when they have confirmed it.
func (r *restarts) announce() chan struct{} {
	confirmed, now := make(chan struct{}), time.Now()
	notice := &stopNotice{
		Stop: wire.Stop{Name: r.cfg.Name, UID: r.cfg.UID}, expires: now.Add(vswitch.RestartTimeout),
		deadline: now.Add(stopTimeout), confirm: func() { close(confirmed) },
	}
	if earlier := r.notices[notice.Stop]; earlier != nil {
		earlier.finish()
	}
	r.notices[notice.Stop] = notice
	for _, n := range r.neighbours {
		notice.sendTo(n)
		notice.await(n)
	}
	r.advance(now)
	return confirmed
}

// receive handles a notice that a neighbour has sent or passed on.
func (r *restarts) receive(from *neighbour, stop wire.Stop) {
	confirm := func() { _ = from.Out.Send(stop.Message(wire.DeltaStopConfirmed)) } // the sender has a timeout
	if !r.isNew(stop) {
		confirm()
		return
	}
	now := time.Now()
	notice := &stopNotice{Stop: stop, expires: now.Add(vswitch.RestartTimeout), deadline: now.Add(relayedStopTimeout), confirm: confirm}
	r.notices[stop] = notice
	if n := r.neighbours[stop.Name]; n != nil {
		r.cfg.Log.Info("peer is stopping", "peer", stop.Name)
		r.planner.Expect(r.planner.FormerOf(n.dialInfo()), notice.expires)
	}
	if sw := r.sw(); sw != nil {
		sw.Forwarder().Expect(stop.Name)
		r.publish()
	}
	// The broadcast tree may be outdated while several peers restart, so the notice takes all connections.
	children := r.topo.Graph().BroadcastHops(stop.Name)
	for name, n := range r.neighbours {
		if n == from || name == stop.Name {
			continue
		}
		notice.sendTo(n)
		if slices.Contains(children, name) {
			notice.await(n)
		}
	}
	r.advance(now)
}

// isNew reports whether a notice has not been received before, and may concern the current instance of
// another peer.
func (r *restarts) isNew(stop wire.Stop) bool {
	if stop.Name == r.cfg.Name || len(r.notices) >= topology.MaxPeers || r.notices[stop] != nil {
		return false
	}

	// Without a connection, any instance may be current, because its entry may be on its way.
	return r.neighbours[stop.Name] == nil || r.isConnected(stop)
}

// sendTo passes the notice to a neighbour that supports it.
func (s *stopNotice) sendTo(n *neighbour) {
	if n.fastFailover {
		_ = n.Out.Send(s.Message(wire.DeltaStop)) // without the notice, the neighbour only loses frames
	}
}

// await waits for the confirmation of a neighbour, unless the neighbour is known to be silent.
func (s *stopNotice) await(n *neighbour) {
	if n.fastFailover && !n.stalled && (n.failure == nil || n.overTCP) {
		s.unconfirmed = append(s.unconfirmed, n)
	}
}

func (s *stopNotice) finish() {
	if s.confirm != nil {
		s.confirm()
	}
	s.confirm, s.unconfirmed = nil, nil
}

// confirmed handles a neighbour's confirmation.
func (r *restarts) confirmed(from *neighbour, stop wire.Stop) {
	if notice := r.notices[stop]; notice != nil {
		notice.unconfirmed = slices.DeleteFunc(notice.unconfirmed, func(n *neighbour) bool { return n == from })
		r.advance(time.Now())
	}
}

// advance confirms the notices that need not wait any longer, and removes the notices that have expired.
func (r *restarts) advance(now time.Time) {
	for stop, notice := range r.notices {
		waits := slices.ContainsFunc(notice.unconfirmed, func(n *neighbour) bool { return r.neighbours[n.name()] == n })
		if waits && now.Before(notice.deadline) {
			r.task.Schedule(notice.deadline)
			continue
		}
		notice.finish()
		if now.Before(notice.expires) {
			r.task.Schedule(notice.expires)
			continue
		}
		delete(r.notices, stop)
		r.publish()
	}
}

// connectionEnded is called when a neighbour has been removed.
func (r *restarts) connectionEnded(n *neighbour, cause error, now time.Time) {
	maps.DeleteFunc(r.closed, func(_ wire.Stop, at time.Time) bool { return now.Sub(at) >= vswitch.RestartTimeout })

	// If both ends have dialled, either of them may be the first to close the losing connection.
	if reason.ClosedByRemote(cause) || errors.Is(cause, reason.ErrDuplicate) {
		r.closed[wire.Stop{Name: n.name(), UID: n.Session.Remote.UID}] = now
	}

	r.advance(now) // the neighbour will not confirm a notice
}

// hasEnded implements [Router.Restarting]. The current instance is the instance in the routes, as for [Router.Member].
// Its successor may have connected already, but calls do not reach the successor until the routes are refreshed.
func (r *restarts) hasEnded(name peer.Name, now time.Time) bool {
	entry := r.topo.Graph().Entry(name)
	isCurrent := func(s wire.Stop) bool { return s.Name == name && (entry == nil || entry.UID == s.UID) }
	for stop := range r.notices {
		if isCurrent(stop) {
			return true
		}
	}
	for instance, at := range r.closed {
		if isCurrent(instance) && now.Sub(at) < vswitch.RestartTimeout {
			n := r.neighbours[name]
			if n == nil || n.Session.Remote.UID != instance.UID {
				return true
			}

			return r.awaitsLink(n) // the instance has only replaced its connection
		}
	}
	return false
}

// awaitsLink reports whether the link of a new connection has not answered yet, or is not in the routes yet.
func (r *restarts) awaitsLink(n *neighbour) bool {
	if n.bundle == nil {
		return false
	}
	return !n.established || r.sw().Forwarder().Path(n.name()).Reason == string(paths.Pending)
}

// announced reports whether this peer has just announced its own stop.
func (r *restarts) announced() bool {
	return r.notices[wire.Stop{Name: r.cfg.Name, UID: r.cfg.UID}] != nil
}

// greet passes the current notices to a new neighbour, which is about to receive routes to those peers.
func (r *restarts) greet(n *neighbour) {
	if len(r.notices) == 0 {
		return
	}
	for stop, notice := range r.notices {
		if stop.Name != n.name() && (r.isConnected(stop) || r.isRouted(stop)) {
			notice.sendTo(n)
		}
	}
	r.publish()
}

// stopping returns the other peers whose instance in the routes or at the other end of a connection has
// announced its stop. returned lists the peers among them whose next instance has connected. Both are sorted.
func (r *restarts) stopping() (stopping, returned []peer.Name) {
	hasReturned := map[peer.Name]bool{}
	for stop := range r.notices {
		if r.isRouted(stop) {
			hasReturned[stop.Name] = r.neighbours[stop.Name] != nil
		}
	}
	for stop := range r.notices {
		if r.isConnected(stop) {
			hasReturned[stop.Name] = false
		}
	}

	stopping = slices.Sorted(maps.Keys(hasReturned))
	for _, name := range stopping {
		if hasReturned[name] {
			returned = append(returned, name)
		}
	}
	return stopping, returned
}

// isConnected reports whether an instance is at the other end of a connection.
func (r *restarts) isConnected(instance wire.Stop) bool {
	n := r.neighbours[instance.Name]
	return n != nil && n.Session.Remote.UID == instance.UID
}

// isRouted reports whether the routes lead to an instance of another peer.
func (r *restarts) isRouted(instance wire.Stop) bool {
	entry := r.topo.Graph().Entry(instance.Name)
	return instance.Name != r.cfg.Name && entry != nil && entry.UID == instance.UID
}
