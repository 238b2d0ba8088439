package mesh

import (
	"context"
	"iter"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/topology"
)

// A Peer describes a live peer.
type Peer struct {
	gossip.Member
	// Meta is the peer's metadata; see [Router.SetMeta]. It is empty for Weave Net peers, and for peers that
	// have only ever been reachable via Weave Net.
	Meta string
	// Addrs lists the addresses on which the peer listens. For a wildcard listener, these are the
	// addresses that its connections use. The port is 0 if the peer does not listen. The slice must not
	// be modified.
	Addrs []netip.AddrPort
}

// A PeerEventKind says what happened to a peer.
type PeerEventKind string

// The kinds of events that [Router.WatchPeers] reports.
const (
	PeerJoined  PeerEventKind = "join"   // the peer is new, or has recovered
	PeerUpdated PeerEventKind = "update" // its metadata or addresses have changed
	PeerLeft    PeerEventKind = "leave"  // it has called Router.Leave
	PeerFailed  PeerEventKind = "fail"   // it is gone without having called Router.Leave
)

// A PeerEvent is a change in the set of live peers.
type PeerEvent struct {
	Kind PeerEventKind
	// Peer is the new state of the peer or, if it has left or failed, its last known state.
	Peer Peer
	// Reason is "left" for PeerLeft, "recovered" for a PeerJoined event that follows a failure, and
	// one of the following for PeerFailed. Otherwise it is empty.
	//
	//   - "not responding": the peer was silent for its [Config.FailureTimeout].
	//   - "unreachable": every route to the peer leads through a peer that is not responding.
	//   - "disconnected": the last connection that led to the peer was closed.
	//   - "restarted": a new process has taken over the name. A PeerJoined event follows.
	Reason string
	// Current is set if no further event was waiting, so that the events up to and including this event
	// add up to a result of [Router.Peers]. The first such event completes the initial list of peers.
	Current bool
}

const (
	reasonLeft         = "left"
	reasonRecovered    = "recovered"
	reasonSilent       = "not responding"
	reasonUnreachable  = "unreachable"
	reasonDisconnected = "disconnected"
	reasonRestarted    = "restarted"
)

// Peers returns the live peers, including this peer, sorted by name. Use it to decide which peers to
// talk to. Unlike [Router.Members], it includes addresses and metadata, and drops a frozen peer within
// seconds instead of after a minute. Once this peer begins to stop, the list no longer changes.
func (r *Router) Peers() (list []Peer) {
	var now roster
	<-r.loop.Do(func() { now = r.routing.members.published })
	for e := range now.live() {
		list = append(list, now.peer(e))
	}
	return list
}

// WatchPeers yields a [PeerJoined] event for every live peer, including this peer, and then an event
// for every change, until ctx is done or the router stops. It may be called before [Router.Run].
// [Router.WatchMembers] differs in that it yields whole lists, and keeps a frozen peer for a minute.
//
// The events of each peer are in order: a join, any number of updates, and a leave or a failure,
// after which the peer may join again. Applying them to a map reproduces [Router.Peers], and
// [PeerEvent.Current] tells when that map is up to date.
//
// A peer that stops, or turns out to be a duplicate, does not report the other peers as failed when it
// closes its connections. After [Router.Leave], the last event is PeerLeft for this peer.
//
// A slow caller never delays the router. Once 4,096 events are waiting, further changes are combined
// until the caller catches up. It may then miss a peer that came and went, or see a leave as a failure.
func (r *Router) WatchPeers(ctx context.Context) iter.Seq[PeerEvent] {
	return func(yield func(PeerEvent) bool) {
		m, s := r.routing.members, &subscription{wake: make(chan struct{}, 1), behind: true}
		r.loop.Do(func() { m.subscriptions = append(m.subscriptions, s) })
		defer r.loop.Do(func() {
			m.subscriptions = slices.DeleteFunc(m.subscriptions, func(other *subscription) bool { return other == s })
		})
		for {
			stopped := r.hasStopped() // read first, so that the caller still gets the last events
			var events []PeerEvent
			<-r.loop.Do(func() { events = s.take(m.published) })
			for _, e := range events {
				if ctx.Err() != nil || !yield(e) {
					return
				}
			}
			if stopped {
				return
			}
			select {
			case <-s.wake:
			case <-r.stopped:
			case <-ctx.Done():
				return
			}
		}
	}
}

// maxQueuedEvents is the backlog at which a subscription stops following changes.
const maxQueuedEvents = 4096

// A subscription turns successive rosters into events for one caller. It belongs to the loop.
type subscription struct {
	reported []reported // sorted by name
	queue    []PeerEvent
	behind   bool // a roster has been skipped
	wake     chan struct{}
}

// reported is the state of a peer as it was last reported to a subscriber.
type reported struct {
	Peer
	entry *topology.Entry // from which Peer was decoded; nil while Peer still lacks its addresses
	alive bool
}

// take returns the events that bring the subscriber up to date with r, which is the latest roster.
func (s *subscription) take(r roster) []PeerEvent {
	events := s.queue
	s.queue = nil
	if s.behind {
		s.update(r)
		events, s.queue = append(events, s.queue...), nil
	}
	if len(events) > 0 {
		events[len(events)-1].Current = true
	}
	return events
}

// update queues the differences between the reported state and r.
func (s *subscription) update(r roster) {
	s.behind = len(s.queue) >= maxQueuedEvents
	if s.behind {
		return
	}
	// The list is updated in place, because few peers change at a time and a large mesh has many updates.
	next := 0
	for i, e := range r.graph.Entries() {
		if next < len(s.reported) && s.reported[next].entry == e && s.reported[next].alive && (r.reached == nil || r.reached[i]) {
			next++
			continue
		}
		for ; next < len(s.reported) && s.reported[next].Name < e.Name; next++ {
			s.forget(&s.reported[next])
		}
		if next == len(s.reported) || s.reported[next].Name != e.Name {
			s.reported = slices.Insert(s.reported, next, reported{})
		}
		s.compare(&s.reported[next], r, i)
		next++
	}
	for ; next < len(s.reported); next++ {
		s.forget(&s.reported[next])
	}
	s.reported = slices.DeleteFunc(s.reported, func(p reported) bool { return p.UID == 0 })
	if len(s.queue) > 0 {
		chans.Wake(s.wake)
	}
}

// compare queues the events that bring p up to date with the peer at index i of r.
func (s *subscription) compare(p *reported, r roster, i int) {
	e := r.graph.Entries()[i]
	if p.UID != e.UID && e.UID != 0 {
		s.end(p, reasonRestarted)
		*p = reported{}
	}
	alive, reason := r.state(i)
	if !alive {
		s.end(p, reason)
		return
	}
	if p.alive && p.entry != nil && p.entry.Details == e.Details {
		p.entry = e
		return
	}
	if !p.alive && !r.connected(e) {
		return
	}
	now := r.peer(e)
	switch {
	case p.UID == 0:
		s.queue = append(s.queue, PeerEvent{Kind: PeerJoined, Peer: now})
	case !p.alive:
		s.queue = append(s.queue, PeerEvent{Kind: PeerJoined, Peer: now, Reason: reasonRecovered})
	case now.Meta != p.Meta || !slices.Equal(now.Addrs, p.Addrs):
		s.queue = append(s.queue, PeerEvent{Kind: PeerUpdated, Peer: now})
	}
	*p = reported{Peer: now, alive: true}
	if e.Details != "" || len(now.Addrs) > 0 {
		p.entry = e
	}
}

// forget reports that a peer has left the topology, and clears p.
func (s *subscription) forget(p *reported) {
	s.end(p, reasonDisconnected)
	*p = reported{}
}

// end reports that a peer is gone, unless the subscriber knows that already.
func (s *subscription) end(p *reported, reason string) {
	if !p.alive {
		return
	}
	kind := PeerFailed
	if reason == reasonLeft {
		kind = PeerLeft
	}
	p.alive = false
	s.queue = append(s.queue, PeerEvent{Kind: kind, Peer: p.Peer, Reason: reason})
}
