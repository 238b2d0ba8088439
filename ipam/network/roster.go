package network

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/internal/inspect"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// suspectInterval is how often Config.Suspect is asked about the peers that have backends or routes.
	suspectInterval = 250 * time.Millisecond
	// startGrace is how long after the start no peer becomes suspect. Until the connections and links are
	// up, every peer looks dead, although the kernel may still forward to it.
	startGrace = 5 * time.Second
	// lapseGrace is how long a peer still counts as forwarding after the evidence has ended. If its daemon has
	// returned and stopped again, Config.Forwards needs a round trip to find new evidence.
	lapseGrace = 100 * time.Millisecond
)

// peerState is what this peer knows about another peer that takes part in services or routes.
type peerState struct {
	peerRecord // the last record; its slices are never modified
	name       peer.Name
	announcing bool // the record is still in the map
	outdated   bool // the record in the map lacks some changes of routes; see keepNewerRoutes

	unreachable      bool      // the peer's program has left the mesh, or Config.Suspect reports it
	unreachableSince time.Time // zero if that dates from a previous run
	forwarding       bool      // the peer is unreachable, but its host forwards packets
	forwardedAt      time.Time // when Config.Forwards last said so
	lapsedAt         time.Time // when forwarding was first found to lack evidence; otherwise zero
	// lost is set when the peer has been suspect for longer than a restart takes. The next run learns only
	// of such suspicions. It must not avoid a peer that was merely stopped a moment before this peer.
	lost bool
}

// isSuspect reports whether the peer's backends and routes are to be avoided.
func (p peerState) isSuspect() bool { return p.unreachable && !p.forwarding }

// silence returns how long a suspect peer has been unreachable, and zero for any other peer. It is very long
// if the suspicion dates from a previous run.
func (p peerState) silence() time.Duration {
	if !p.isSuspect() {
		return 0
	}
	return time.Since(p.unreachableSince)
}

// roster keeps the records of the other peers, and decides which of those peers are suspect. It keeps the
// record of a peer that has left, because the peer's containers may outlive its daemon.
type roster struct {
	cluster  *cluster
	store    *store
	stale    *staleFlag
	ipam     *ipam.Allocator
	changed  chan struct{} // signals that the stored state has changed
	outdated chan struct{} // signals that a peer is outdated

	mu    sync.Mutex
	peers map[peer.Name]peerState
}

// get returns the state of a peer, which is zero if the peer is unknown.
func (r *roster) get(name peer.Name) peerState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.peers[name]
}

// all returns the states of all peers, in no particular order.
func (r *roster) all() []peerState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.AppendSeq(make([]peerState, 0, len(r.peers)), maps.Values(r.peers))
}

// put adds or replaces a peer. The caller holds mu.
func (r *roster) put(p peerState) {
	r.peers[p.name] = p
	r.store.update(func(s *state) bool {
		if s.Suspects[p.name] == p.lost && reflect.DeepEqual(s.Peers[p.name], p.peerRecord) {
			return false
		}
		s.putPeer(p)
		chans.Wake(r.changed)
		return true
	})
	r.stale.set()
}

// drop removes a peer. The caller holds mu.
func (r *roster) drop(name peer.Name) {
	delete(r.peers, name)
	r.store.update(func(s *state) bool { delete(s.Peers, name); delete(s.Suspects, name); return true })
	chans.Wake(r.changed)
	r.stale.set()
}

// refresh reads the record of another peer from the map, and returns its backends. It takes the lock before it
// reads the map, so that it cannot overwrite a newer record from a concurrent call.
func (r *roster) refresh(name peer.Name) []Backend {
	if name == r.cluster.self() {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	record, exists, err := r.cluster.readRecord(name)
	if err != nil {
		return nil
	}

	p, known := r.peers[name]
	record, p.outdated = keepNewerRoutes(record.valid(), p.peerRecord)
	if p.outdated {
		chans.Wake(r.outdated)
	}

	switch {
	case len(record.Backends)+len(record.Held) > 0 || record.isGateway():
		p.name = name
		p.peerRecord = record
		p.announcing = true
		r.put(p)
		return p.Backends
	case known && !exists:
		p.announcing = false
		r.put(p)
	case known:
		r.drop(name)
	}
	return nil
}

// noteGateway learns the routes of a gateway that had left before this peer joined, or that has
// changed them since this peer's state was stored. Their packets would otherwise follow a broader route.
func (r *roster) noteGateway(e gossip.MapEvent) {
	name, err := peer.Parse(strings.TrimPrefix(e.Key, gatewayKey))
	r.mu.Lock()
	defer r.mu.Unlock()

	var record peerRecord
	if err != nil || r.cluster.hasRecord(name) || e.Deleted || json.Unmarshal(e.Value, &record) != nil {
		return
	}
	record = record.valid()
	p, known := r.peers[name]
	if known && len(p.RouteLog.lacks(record.RouteLog)) == 0 {
		return
	}

	record, _ = keepNewerRoutes(record, p.peerRecord)
	p.name = name
	p.Nickname = record.Nickname
	p.Routes = record.Routes
	p.RouteLog = record.RouteLog
	r.put(p)
}

// findSuspects updates which peers are suspect, and returns when it has to be called again. The result is zero
// unless a suspicion could begin or end without a new record, and would affect a backend or a route.
func (r *roster) findSuspects(starting bool) (again time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	var poll, forwarding bool
	for _, p := range r.peers {
		next := r.assess(p, starting)
		r.peers[p.name] = next
		if next.unreachable != p.unreachable || next.forwarding != p.forwarding || next.lost != p.lost {
			r.put(next)
		}
		poll = poll || starting || len(p.Backends)+len(p.Routes) > 0
		forwarding = forwarding || next.forwarding
	}

	switch {
	case forwarding:
		// The end of the evidence is noticed sooner, so that the grace does not slow down the failover.
		return lapseGrace
	case poll:
		return suspectInterval
	}
	return 0
}

// assess returns the state of a peer with its current reachability.
func (r *roster) assess(p peerState, starting bool) peerState {
	// Forwards turns false when Suspect does, so in the opposite order a returning peer could seem dead.
	forwards := r.cluster.forwards(p.name)
	suspect := r.cluster.suspect(p.name)
	if unreachable := suspect || !p.announcing; unreachable != p.unreachable && (p.unreachable || !starting) {
		p.unreachable, p.unreachableSince = unreachable, time.Now()
	}
	if forwards {
		p.forwardedAt = time.Now()
	}
	// The path to a restarted peer works before its record has arrived.
	returning := p.forwarding && !suspect && time.Since(p.forwardedAt) < startGrace
	switch {
	case forwards || returning || !p.forwarding:
		p.lapsedAt = time.Time{}
	case p.lapsedAt.IsZero():
		p.lapsedAt = time.Now()
	}
	lapsing := !p.lapsedAt.IsZero() && time.Since(p.lapsedAt) < lapseGrace

	p.forwarding = p.unreachable && (forwards || returning || lapsing)
	p.lost = p.silence() >= bypassDelay
	return p
}

// forgetDeparted drops the records of peers that have left and own no addresses any more. That turns a
// suspicion into a fact, because other peers may now allocate the addresses of their backends.
func (r *roster) forgetDeparted() {
	if !slices.ContainsFunc(r.all(), func(p peerState) bool { return p.unreachable }) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()

	// A ring from a backup lacks the peers that have joined since then.
	ring := inspect.Of(r.ipam).Ring()
	if !ring.Confirmed {
		return
	}

	for name, p := range r.peers {
		if p.announcing || slices.ContainsFunc(ring.Ranges, func(e inspect.Range) bool { return e.Peer == name }) {
			continue
		}
		if p.isGateway() {
			_ = r.cluster.records.Delete(gatewayKey + name.String()) // it fails only when Run has returned
		}
		r.drop(name)
	}
}
