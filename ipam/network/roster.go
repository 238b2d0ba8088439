package network

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

const (
	// suspectInterval is how often the roster is checked while a decision depends on the passing of time.
	suspectInterval = 250 * time.Millisecond
	// startGrace is how long after the start no peer becomes suspect. Until the connections and links are
	// up, every peer looks dead, although the kernel may still forward to it. It is also how long the record
	// of a returning peer may take to arrive.
	startGrace = 5 * time.Second
)

// peerState is what this peer knows about another peer that takes part in services or routes.
type peerState struct {
	peerRecord // the last record; its slices are never modified
	name       peer.Name
	announcing bool // the record is still in the map
	outdated   bool // the record in the map lacks some changes of routes; see keepNewerRoutes

	standing
}

// A standing says how a peer's backends and routes are treated.
type standing struct {
	// state is the peer's presence, except that a peer counts as Present only with a current record.
	state presence.State
	// absentSince is when the peer was last Present. It is zero if the absence dates from a previous run.
	absentSince time.Time
	// returning is set while a peer whose host has kept answering is Present again, but its record is not.
	returning bool
	// lost is set when the peer has been suspect for longer than a restart takes. The next run learns only
	// of such suspicions. It must not avoid a peer that was merely stopped a moment before this peer.
	lost bool
}

// isSuspect reports whether the peer's backends and routes are to be avoided.
func (s standing) isSuspect() bool { return !s.state.Answers() }

// silence returns how long a suspect peer has been absent, and zero for any other peer. It is very long
// if the suspicion dates from a previous run.
func (s standing) silence() time.Duration {
	if !s.isSuspect() {
		return 0
	}
	return time.Since(s.absentSince)
}

// follow returns the standing of a peer whose presence is state. announcing tells whether its record is current.
func (s standing) follow(state presence.State, announcing bool) standing {
	if state == presence.Present && !announcing {
		// The path to a restarted peer works before its record has arrived. If no record follows, the peer
		// has come back without a Registry.
		if s.state.AnswersOutsideMesh() && !s.returning {
			s.returning = true
			s.absentSince = time.Now()
		}
		if s.returning && time.Since(s.absentSince) < startGrace {
			return s
		}
		state = presence.Suspect
	}

	if s.state == presence.Present && state != presence.Present {
		s.absentSince = time.Now()
	}
	s.state = state
	s.returning = false
	s.lost = s.silence() >= bypassDelay
	return s
}

// roster keeps the records of the other peers, and follows their presence. It keeps the
// record of a peer that has left, because the peer's containers may outlive its daemon.
type roster struct {
	cluster  *cluster
	store    *store
	stale    *staleFlag
	index    *serviceIndex // has the backends and virtual addresses of the peers
	own      *announcer
	ipam     *ipam.Allocator
	changed  chan struct{} // signals that the stored state has changed
	outdated chan struct{} // signals that a peer is outdated

	maintenanceDue   chan struct{} // wakes Registry.maintain
	unclaimedChanged atomic.Bool   // see takeUnclaimed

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
	old, known := r.peers[p.name]
	r.peers[p.name] = p
	r.index.setPresence(p.name, p.state, p.announcing)

	// These numbers alone are not worth a write, because the next run can read the backends again.
	old.Edition = p.Edition
	old.Amended = p.Amended
	changed := !known || !reflect.DeepEqual(old, p)

	r.store.update(func(s *state) bool {
		same := known && s.Suspects[p.name] == p.lost && reflect.DeepEqual(old.peerRecord, p.peerRecord)
		s.putPeer(p)
		if !same {
			chans.Wake(r.changed)
		}
		return !same
	})
	if changed {
		r.stale.set()
	}

	// The virtual addresses need a new holder before a backend starts on a host that does not know them.
	if _, held := r.index.count(p.name); p.state == presence.Gone && held > 0 {
		chans.Wake(r.maintenanceDue)
	}
}

// drop removes a peer. The caller holds mu.
func (r *roster) drop(name peer.Name) {
	delete(r.peers, name)
	r.index.drop(name)
	r.store.update(func(s *state) bool { delete(s.Peers, name); delete(s.Suspects, name); return true })
	chans.Wake(r.changed)
	r.stale.set()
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

// followPresence updates the standing of all peers. It reports whether the presence of a peer could affect a
// service or a route, and whether a standing could change merely because time passes.
func (r *roster) followPresence(starting, downloading bool) (watched, timed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, p := range r.peers {
		state := r.cluster.presence.Of(p.name).State
		next := p.follow(state, p.announcing)

		// A missing record says nothing about its peer until this peer has fetched the map.
		unheard := downloading && state == presence.Present
		excused := (starting || unheard) && next.state == presence.Suspect && !p.isSuspect()
		if next != p.standing && !excused {
			p.standing = next
			r.put(p)
		}

		timed = timed || starting || excused || p.returning || (p.isSuspect() && !p.lost)
	}
	return len(r.peers) > 0, timed
}

// forgetDeparted drops the records of peers that have left and own no addresses any more. That turns a
// suspicion into a fact, because other peers may now allocate the addresses of their backends.
func (r *roster) forgetDeparted() {
	if !slices.ContainsFunc(r.all(), func(p peerState) bool { return p.state != presence.Present }) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()

	// A ring from a backup lacks the peers that have joined since then.
	ring := r.ipam.Inspect().Ring()
	if !ring.Confirmed {
		return
	}

	for name, p := range r.peers {
		if p.announcing || slices.ContainsFunc(ring.Ranges, func(e ipam.Range) bool { return e.Peer == name }) {
			continue
		}
		if p.isGateway() {
			_ = r.cluster.records.Delete(gatewayKey + name.String()) // it fails only when Run has returned
		}
		r.noteUnclaimed(r.index.heldBy(name))
		r.drop(name)
	}
}
