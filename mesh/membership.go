package mesh

import (
	"cmp"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/detector"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// SetMeta replaces the metadata of this peer, which may have up to 512 bytes. Other peers see the
// change as a [PeerUpdated] event. After several changes in quick succession, they may see only the
// last. SetMeta may be called before [Router.Run].
func (r *Router) SetMeta(meta string) error {
	if err := checkMeta(meta); err != nil {
		return fmt.Errorf("mesh: %w", err)
	}
	if r.hasStopped() {
		return ErrClosed
	}
	<-r.loop.Do(func() {
		if m := r.routing.members; m.profile.Meta != meta {
			m.profile.Meta = meta
			r.routing.advertise(time.Now())
		}
	})
	return nil
}

func checkMeta(meta string) error {
	if len(meta) > topology.MaxMeta {
		return fmt.Errorf("metadata is %d bytes long, limit %d", len(meta), topology.MaxMeta)
	}
	return nil
}

// membership maintains the local peer's profile, runs the failure detector and feeds the callers of
// WatchPeers. It belongs to the loop.
type membership struct {
	*core
	channels      *channelSet
	profile       topology.Profile
	subscriptions []*subscription
	published     roster // the state that the application sees; it stops changing when this peer departs
	synced        bool   // see checkSynced

	lost map[peer.Name]bool // peers that had not called Leave when they were last removed
}

// newMembership calls announce when the local entry must be published immediately, refresh when the
// set of failed peers has changed, and stalled when a neighbour stops or resumes answering.
func newMembership(c *core, channels *channelSet, announce, refresh func(), stalled func(peer.Name, bool)) *membership {
	m := &membership{core: c, channels: channels, lost: map[peer.Name]bool{}, profile: c.cfg.profile()}
	m.detector = detector.New(detector.Config{
		Timeout:   m.profile.Timeout,
		SendAlive: func(to peer.Name, more bool) { _ = c.neighbours[to].Out.Send(wire.AliveMessage(more)) },
		Stalled:   stalled,
		Announce:  announce,
		Changed:   refresh,
		Repeat:    c.tree.Repeat,
	}, c.topo)
	c.tree.Urgent, c.tree.Lag = m.detector.Observe, m.detector.Lag
	m.published = m.roster()
	return m
}

// task returns the failure detector's task.
func (m *membership) task() *loop.Task { return &m.detector.Task }

// details returns the current profile for the local entry.
func (m *membership) details() topology.Details {
	if m.cfg.NoDeltas {
		return ""
	}
	if addrs := m.addrs(); len(addrs) > 0 {
		m.profile.Addrs = addrs
	}
	m.profile.Suspects = m.detector.Suspects()
	m.profile.Fallbacks = m.neighboursWith((*neighbour).listedAsFallback, topology.MaxFallbacks)
	m.profile.Silent = m.neighboursWith((*neighbour).silent, topology.MaxSilent)
	m.profile.Channels = m.channels.filter()
	return m.profile.Encode()
}

// neighboursWith returns the sorted names of up to limit neighbours that have a property.
func (m *membership) neighboursWith(property func(*neighbour) bool, limit int) (names []peer.Name) {
	for name, n := range m.neighbours {
		if property(n) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names[:min(len(names), limit)]
}

// addrs returns the advertised or listening address or, if that is a wildcard, the addresses that
// connections use.
func (m *membership) addrs() (list []netip.AddrPort) {
	listen := m.publicAddr()
	if listen.IsValid() && !listen.Addr().IsUnspecified() {
		return []netip.AddrPort{listen}
	}
	for _, n := range m.neighbours {
		if a := netip.AddrPortFrom(n.Local.Addr(), listen.Port()); a.IsValid() && !slices.Contains(list, a) {
			list = append(list, a)
		}
	}
	slices.SortFunc(list, netip.AddrPort.Compare)
	return list[:min(len(list), topology.MaxAddrs)]
}

// onAlive handles a heartbeat on the reader's goroutine. Only a change needs the loop.
func (m *membership) onAlive(n *neighbour, more bool) {
	if n.watched == more {
		return
	}
	n.watched = more
	<-m.loop.Do(func() {
		if m.neighbours[n.name()] == n {
			m.detector.Watch(n.name(), more)
		}
	})
}

// onResponse handles the response to a ping on the reader's goroutine. In a calm mesh, it does not need the loop.
func (m *membership) onResponse(delay time.Duration) {
	if delay > 0 || m.detector.WantsResponses() {
		<-m.loop.Do(func() { m.detector.NoteResponse(delay, time.Now()) })
	}
}

// roster returns the current state of all peers.
func (m *membership) roster() roster {
	r := roster{graph: m.topo.Graph(), failed: m.detector.Failed(), port: m.cfg.DefaultPort}
	doubtful := append(m.detector.Accused(), r.failed...)
	if len(doubtful) == 0 && len(r.graph.Leaves()) == 0 {
		return r
	}

	down := slices.Clone(r.failed)
	for _, e := range r.graph.Entries() {
		if e.Details.Left() {
			down = append(down, e.Name)
		}
	}
	r.reached = r.graph.ReachedAvoiding(down)

	if len(doubtful) > 0 {
		m.holdBack(r, append(doubtful, down...))
	}
	return r
}

// holdBack keeps peers from joining r while every path to them is doubtful. When two hosts of a site meet after
// their uplink has failed, each still lists its dead connections. All lost peers would otherwise seem to
// recover, until the other host's suspects have been declared failed here too.
func (m *membership) holdBack(r roster, doubtful []peer.Name) {
	var confirmed []bool
	for i, e := range r.graph.Entries() {
		if !r.reached[i] || m.published.isAlive(e.Name) {
			continue
		}

		if confirmed == nil {
			confirmed = r.graph.ConfirmedAvoiding(doubtful)
		}
		r.reached[i] = confirmed[i]
	}
}

// checkSynced reports whether the graph has been complete at some point.
func (m *membership) checkSynced() bool {
	switch {
	case m.synced || !m.started() || m.topo.Stale():
	case m.topo.Size() == 1:
		m.synced = m.planner.Live() == 0 && !m.planner.Rejoining()
	default:
		m.synced = m.complete()
	}
	return m.synced
}

// complete reports whether the graph is complete now. Each entry names the peer's neighbours, so that is
// the case when the graph has an entry and a route for every peer that is named.
func (m *membership) complete() bool {
	return !m.topo.Stale() && !m.topo.Incomplete() && m.topo.Graph().Reachable() == m.topo.Size()-1
}

// maxLost bounds the memory for peers that crash and restart under new names. A single lost peer is
// enough to make the last Leave fail, so further names add nothing.
const maxLost = 4096

// noteRemoved records whether a removed peer may still be running on the other side of a partition.
func (m *membership) noteRemoved(e *topology.Entry) {
	if e.Details.Left() {
		delete(m.lost, e.Name)
	} else if e.UID != 0 && len(m.lost) < maxLost { // an entry without a UID is only a placeholder
		m.lost[e.Name] = true
	}
}

// publish queues the events that follow from the current graph.
func (m *membership) publish() {
	m.checkSynced()
	if m.departing() {
		return
	}

	before := m.published
	m.published = m.roster()
	if !slices.Equal(before.reached, m.published.reached) {
		m.planner.Replan()
	}
	if m.sw() == nil {
		m.presence.setRoster(m.published)
	}

	for _, s := range m.subscriptions {
		s.update(m.published)
	}
}

// A roster is an immutable snapshot of the peers and their health.
type roster struct {
	graph   *topology.Graph
	failed  []peer.Name
	reached []bool // by index in graph.Entries; nil if no peer is suspected, and there are no leaves
	port    uint16 // the default port
}

// state reports whether the peer at index i of the graph is alive and, if it is not, why.
func (r roster) state(i int) (alive bool, reason string) {
	switch e := r.graph.Entries()[i]; {
	case e.UID == 0:
		return false, reasonDisconnected
	case e.Details.Left():
		return false, reasonLeft
	case r.reached == nil || r.reached[i]:
		return true, ""
	case slices.Contains(r.failed, e.Name):
		return false, reasonSilent
	}
	return false, reasonUnreachable
}

// isAlive reports whether [Router.Peers] lists a peer.
func (r roster) isAlive(name peer.Name) bool {
	i, known := r.graph.Index(name)
	if !known {
		return false
	}

	alive, _ := r.state(i)
	return alive && r.connected(r.graph.Entries()[i])
}

// live yields the entries of the peers that [Router.Peers] lists.
func (r roster) live() iter.Seq[*topology.Entry] {
	return func(yield func(*topology.Entry) bool) {
		for i, e := range r.graph.Entries() {
			if alive, _ := r.state(i); alive && r.connected(e) && !yield(e) {
				return
			}
		}
	}
}

// liveNames returns the names of those peers.
func (r roster) liveNames() (names []peer.Name) {
	for e := range r.live() {
		names = append(names, e.Name)
	}
	return names
}

// connected reports whether any connections lead to a peer. Anti-entropy can briefly bring back the
// entry of a peer that is gone, which must not count as a join.
func (r roster) connected(e *topology.Entry) bool {
	return e == r.graph.Own() || r.graph.Reaches(e.Name)
}

// peer describes an entry. Weave Net does not publish its addresses, so the result has the
// address at which one of its neighbours sees it.
func (r roster) peer(e *topology.Entry) Peer {
	profile := e.Details.Profile()
	p := Peer{Member: member(r.graph, e), Meta: profile.Meta, Addrs: profile.Addrs}
	if e.Details != "" {
		return p
	}
	for witness := range r.graph.Neighbours(e.Name) {
		for c := range witness.Conns.All() {
			if a := c.Address.AddrPort(); c.Remote == e.Name && a.IsValid() {
				if !c.Outbound {
					a = netip.AddrPortFrom(a.Addr(), cmp.Or(e.Port, r.port))
				}
				p.Addrs = []netip.AddrPort{a}
				return p
			}
		}
	}
	return p
}
