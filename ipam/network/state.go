package network

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// state holds the records that a peer stores. No network ID is in both Networks and Removed.
type state struct {
	Networks map[string]entry `json:"networks,omitempty"`
	Removed  removals         `json:"removed,omitzero"`
	// Unproven lists the IDs in Removed that come from the state of release 0.7, which also stored
	// the removals that it had inferred.
	Unproven []string `json:"unproven,omitempty"`
	// Forgotten is a time in Unix milliseconds. This peer may have forgotten the removal of a
	// network that was created before then.
	Forgotten int64     `json:"forgotten,omitempty"`
	Absences  []absence `json:"absences,omitempty"` // oldest first

	// Peers holds the last record of each other peer that takes part in services or routes. It lets this peer
	// keep their backends and gateways if it restarts while their daemons are down.
	Peers    map[peer.Name]peerRecord `json:"peers,omitempty"`
	Suspects map[peer.Name]bool       `json:"suspects,omitempty"` // see standing.lost
	Offers   []offerRecord            `json:"offers,omitempty"`   // of this peer
	RouteLog routeLog                 `json:"routeLog,omitzero"`  // of this peer
	Expiring []heldAddr               `json:"expiring,omitempty"` // this peer's virtual addresses without backends
	// Unclaimed has the virtual addresses of peers that have left; see unclaimed.go.
	Unclaimed map[netip.Addr]heldAddr `json:"unclaimed,omitempty"`

	Self   peer.Name       `json:"self,omitzero"`    // the name of this peer; zero in the state of release 0.7
	Former []formerGateway `json:"former,omitempty"` // oldest first

	// Journal is the random ID of the journal that may follow this state, or empty; see journal.go.
	Journal string         `json:"journal,omitempty"`
	replay  []journalEntry // of that journal, between loadState and moveServices
}

func newState() state {
	return state{
		Networks:  map[string]entry{},
		Peers:     map[peer.Name]peerRecord{},
		Suspects:  map[peer.Name]bool{},
		Unclaimed: map[netip.Addr]heldAddr{},
	}
}

func decodeState(data []byte) (state, error) {
	s := newState()
	if len(data) == 0 {
		return s, nil
	}
	var stored struct {
		state
		Progress json.RawMessage `json:"progress"` // only release 0.7 writes it
	}
	if err := json.Unmarshal(data, &stored); err != nil {
		return s, err
	}

	s.Removed = stored.Removed
	s.Forgotten = stored.Forgotten
	s.Absences = append(s.Absences, stored.Absences...)
	for _, e := range stored.Networks {
		if err := e.check(); err != nil {
			return s, err
		}
		e.Created = cmp.Or(e.Created, time.Now().UnixMilli())
		s.merge(news{created: []entry{e}})
	}
	if stored.Progress != nil {
		stored.Unproven = latest(s.Removed.recent, 2*keepRecent)
	}
	s.Unproven = append(s.Unproven, stored.Unproven...)

	for name, p := range stored.Peers {
		s.putPeer(peerState{name: name, peerRecord: p.valid(), standing: standing{lost: stored.Suspects[name]}})
	}
	s.Journal = stored.Journal
	s.Self = stored.Self
	s.Former = append(s.Former, latest(stored.Former, maxFormerGateways)...)
	s.RouteLog = stored.RouteLog.valid()
	s.Offers, s.Expiring = validOffers(stored.Offers), append(s.Expiring, stored.Expiring...)
	for _, h := range stored.Unclaimed {
		if !h.invalid() {
			s.Unclaimed[h.Addr.Addr()] = h
		}
	}
	return s, nil
}

// news are creations and removals of networks, which the state may know already.
type news struct {
	created []entry
	removed []string // IDs
}

// merge adds news to s, and reports whether s has changed.
func (s *state) merge(n news) (changed bool) {
	for _, id := range n.removed {
		changed = changed || !s.isRemoved(id)
		s.Removed.add(id)
		s.Unproven = without(s.Unproven, id)
		delete(s.Networks, id)
	}

	for _, e := range n.created {
		if s.isRemoved(e.ID) {
			continue
		}
		if s.Removed.all[e.ID] {
			s.Removed.drop(e.ID)
			s.Unproven = without(s.Unproven, e.ID)
			e.Doubt = max(e.Doubt, doubted)
		}

		old, known := s.Networks[e.ID]
		if known {
			e = old.merged(e)
		}
		s.Networks[e.ID] = e
		changed = changed || e != old
	}
	return changed
}

// isRemoved reports whether a user is known to have removed a network.
func (s *state) isRemoved(id string) bool {
	return s.Removed.all[id] && !slices.Contains(s.Unproven, id)
}

// without deletes a value from a list in place.
func without[T comparable](list []T, value T) []T {
	return slices.DeleteFunc(list, func(other T) bool { return other == value })
}

func (s *state) entries() []entry {
	return slices.AppendSeq(make([]entry, 0, len(s.Networks)), maps.Values(s.Networks))
}

func (s *state) putPeer(p peerState) {
	s.Peers[p.name] = p.peerRecord
	delete(s.Suspects, p.name)
	if p.lost {
		s.Suspects[p.name] = true
	}
}
