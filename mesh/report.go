package mesh

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Status returns a snapshot of the router. It may also be called before and after [Router.Run].
func (r *Router) Status() Status {
	st, graph := r.LocalStatus(), r.view.Load().graph
	st.Peers = peerStatuses(graph)
	st.UnicastRoutes, st.BroadcastRoutes = r.routeTables(graph)
	return st
}

// LocalStatus is like [Router.Status], but omits Peers, UnicastRoutes and BroadcastRoutes, which grow with the mesh.
func (r *Router) LocalStatus() Status {
	cfg, d, v := &r.cfg, r.connector.dispatcher, r.view.Load()
	st := Status{
		Name: cfg.Name, Nickname: cfg.Nickname, UID: cfg.UID, ShortID: v.graph.Own().ShortID, Listen: r.Addr(),
		MinProtocol: cfg.MinProtocol, MaxProtocol: wire.MaxVersion,
		Discovery: !cfg.NoDiscovery, ConnLimit: cfg.ConnLimit, TrustedSubnets: slices.Clone(cfg.TrustedSubnets),
		Conflicts:   r.names.status(),
		Refused:     r.gate.Refused(),
		UnknownTags: d.unknownTags.Load(), Unrouted: d.unrouted.Load(), Unrelayed: d.surrogates.dropped.Load(),
	}
	if p := r.keys.policy.Load(); len(p.Passwords) > 0 {
		st.Encryption, st.MinSecurity = true, securityOf(p.Min)
	}
	st.Streams = StreamStatus(r.streams.Stats())
	for _, c := range r.channels.all() {
		st.Channels = append(st.Channels, channelStatus(c))
	}
	st.Channels = append(st.Channels, trafficStatus(wire.TopologyChannel, &r.tree.Counters))

	var started bool
	health := map[*neighbour]linkHealth{}
	<-r.loop.Do(func() {
		started = r.started()
		for _, t := range r.planner.Status() {
			st.Targets = append(st.Targets, TargetStatus(t))
		}
		for _, n := range r.neighbours {
			health[n] = linkHealth{n.established, n.failure}
		}
		st.Ended, st.Terminations = newestFirst(r.connector.history.ended), r.connector.history.terminations
		st.Sparse = r.planner.Sparse()
		st.Clones = newestFirst(r.clones.list)
		st.LivePeers, st.FailedPeers = r.routing.members.published.count()
	})
	st.Problems = r.problems(started)

	for _, name := range slices.Sorted(maps.Keys(v.neighbours)) {
		n := v.neighbours[name]
		c := connStatus(n)
		r.describePath(&c, health[n], v)
		st.Connections = append(st.Connections, c)
	}
	return st
}

// count returns the values for Status.LivePeers and Status.FailedPeers.
func (r roster) count() (live, failed int) {
	for i, e := range r.graph.Entries() {
		if alive, reason := r.state(i); alive && r.connected(e) {
			live++
		} else if e.UID != 0 && reason != reasonLeft {
			failed++
		}
	}
	return live, failed
}

// problems lists the errors that affect the router as a whole. started is the result of [Router.started].
func (r *Router) problems(started bool) (list []string) {
	if !r.running.Load() {
		list = append(list, "mesh: "+lifecycle.ErrNotRun.Error())
	}
	errs := []error{r.result(), r.checkPort()}
	if err := r.names.duplicate.Load(); err != nil {
		errs = append(errs, err)
	}

	// The data plane starts before the mesh does, and until then its switch only seems to be idle.
	if r.sw() != nil && started {
		errs = append(errs, r.sw().Problem())
		if len(r.keys.policy.Load().Passwords) > 0 {
			errs = append(errs, r.sw().CheckEncryption())
		}
	}
	for _, err := range errs {
		if err != nil {
			list = append(list, err.Error())
		}
	}
	return list
}

func newestFirst[T any](list []T) []T {
	list = slices.Clone(list)
	slices.Reverse(list)
	return list
}

func connStatus(n *neighbour) ConnStatus {
	queue := n.Out.Stats()
	st := ConnStatus{
		Address: n.Remote, Outbound: n.Outbound,
		Name: n.name(), Nickname: n.Session.Remote.Nickname,
		Protocol: n.Session.Version, Sealed: n.Session.Key != nil, Encrypted: n.encryptsFrames(), Deltas: n.Delta,
		Since: n.Started, Dropped: queue.Dropped, Queue: queue.Messages + queue.Entries,
	}
	proof, rekeys := n.auth.Proof()
	st.Security, st.Identity, st.Rekeys = securityOf(proof.Level), proof.Identity, rekeys
	st.Sent, st.Received, st.RTT = n.Stats()
	if n.bundle != nil {
		st.Link, st.Links = n.bundle.Status(), n.bundle.Statuses()
	}
	return st
}

// linkHealth is the part of a neighbour's state that a ConnStatus needs from the loop.
type linkHealth struct {
	established bool
	failure     error
}

// describePath fills in how frames reach a neighbour, from its table of paths.
func (c *core) describePath(st *ConnStatus, h linkHealth, v *view) {
	st.State = "pending"
	healthy := h.established && h.failure == nil
	if healthy {
		st.State = "established"
	}
	if c.sw() == nil {
		return
	}

	path := c.sw().Forwarder().Path(st.Name)
	costlier := path.Reason == "costlier"
	if healthy && !costlier {
		return
	}

	best := path.Best
	if via := v.neighbours[best.Via]; via != nil && best.Works {
		st.Via, st.ViaNickname = via.name(), via.Session.Remote.Nickname
	}

	switch {
	case healthy: // scripts and alerts must not mistake a better relay for a failure
	case best.Kind == "session":
		sessions := c.sw().Sessions()
		if i := slices.IndexFunc(sessions, func(s vswitch.SessionStatus) bool { return s.Peer == st.Name }); i >= 0 {
			st.State, st.Link = "established", sessions[i].Link
		}
	case h.failure == nil:
	case st.Via != 0:
		st.State, st.Reason = "relayed", h.failure.Error()
	case best.Kind == "tcp":
		st.State, st.Reason = "tcp", h.failure.Error()
		if i := slices.IndexFunc(st.Links, func(l overlay.LinkStatus) bool { return l.Overlay == best.Overlay }); i >= 0 {
			st.Link = st.Links[i]
		}
	default:
		st.State, st.Reason = "unreachable", h.failure.Error()
	}
}

func channelStatus(c *channel) ChannelStatus {
	st := trafficStatus(c.name, &c.counters)
	st.Faults = c.faults.Load()
	if text := c.lastFault.Load(); text != nil {
		st.LastFault = *text
	}
	c.inbox.mu.Lock()
	defer c.inbox.mu.Unlock()
	st.Queue = len(c.inbox.messages)
	return st
}

func trafficStatus(name string, c *sendq.Counters) ChannelStatus {
	return ChannelStatus{
		Name: name, Received: c.Received.Load(), ReceivedBytes: c.ReceivedBytes.Load(),
		Sent: c.Sent.Load(), SentBytes: c.SentBytes.Load(), Dropped: c.Dropped.Load(),
	}
}

func peerStatuses(g *topology.Graph) []PeerStatus {
	list := make([]PeerStatus, 0, len(g.Entries()))
	for _, e := range g.Entries() {
		st := PeerStatus{
			Name: e.Name, Nickname: e.Nickname, UID: e.UID, ShortID: e.ShortID, HasShortID: e.HasShortID, Version: e.Version,
			Leaf: e.Details.Leaf(),
		}
		for c := range e.Conns.All() {
			pc := PeerConnection{Name: c.Remote, Address: c.Address.String(), Outbound: c.Outbound, Established: c.Established}
			if remote := g.Entry(c.Remote); remote != nil {
				pc.Nickname = remote.Nickname
			}
			st.Connections = append(st.Connections, pc)
		}
		list = append(list, st)
	}
	return list
}

// routeTables lists the data plane's routes.
func (c *core) routeTables(g *topology.Graph) (unicast []UnicastRoute, broadcast []BroadcastRoute) {
	for _, e := range g.Entries() {
		if hop, ok := g.FrameHop(e.Name); ok || e == g.Own() {
			unicast = append(unicast, UnicastRoute{Dest: e.Name, Via: hop})
		}
	}
	for src, via := range g.CachedFloods() {
		broadcast = append(broadcast, BroadcastRoute{Source: src, Via: via})
	}
	return unicast, broadcast
}
