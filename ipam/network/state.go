package network

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// maxMissed bounds state.Missed. A coordinator creates one network at a time, so each partition or crash adds one ID.
const maxMissed = 32

// An entry is a network with the data that peers need to forget its removal later.
type entry struct {
	Network
	Serial serial `json:"serial,omitzero"`
	// Pending means that the network awaits its serial, because it was created without a majority or by an
	// earlier release. Release 0.6 and earlier drop both fields.
	Pending bool `json:"pending,omitempty"`
}

func (e entry) isLegacy() bool { return !e.Serial.isValid() && !e.Pending }

// state holds the records that a peer stores. No network ID is in both Networks and Removed.
type state struct {
	Networks map[string]entry `json:"networks,omitempty"`
	Removed  removals         `json:"removed,omitzero"`
	Mark     mark             `json:"mark,omitzero"`
	Horizon  serial           `json:"horizon,omitzero"` // this peer has known all networks up to this serial
	Progress progress         `json:"progress,omitzero"`
	// Missed lists the IDs of the creations whose holds have expired here, oldest first. Such a network may exist,
	// so the horizon does not apply to it. No ID is also in Networks or Removed.
	Missed []string `json:"missed,omitempty"`
	// Peers holds the last record of each other peer that takes part in services or routes. It lets this peer
	// keep their backends and gateways if it restarts while their daemons are down.
	Peers    map[peer.Name]peerRecord `json:"peers,omitempty"`
	Suspects map[peer.Name]bool       `json:"suspects,omitempty"` // see peerState.lost
	Offers   []offerRecord            `json:"offers,omitempty"`   // of this peer
	Expiring []heldAddr               `json:"expiring,omitempty"` // this peer's virtual addresses without backends

	isNew bool // no state was stored, and Progress.Quiet has not been taken from another peer yet
}

func newState() state {
	return state{Networks: map[string]entry{}, Peers: map[peer.Name]peerRecord{}, Suspects: map[peer.Name]bool{}}
}

func decodeState(data []byte) (state, error) {
	s, stored := newState(), state{}
	if len(data) == 0 {
		s.isNew = true
		return s, nil
	}
	if err := json.Unmarshal(data, &stored); err != nil {
		return s, err
	}
	s.Removed, s.Mark = stored.Removed, stored.Mark
	s.Horizon, s.Progress = serial{}.latest(stored.Horizon), stored.Progress.valid()
	for _, n := range stored.Networks {
		if err := n.check(); err != nil {
			return s, err
		}
		s.merge(news{created: []entry{n}})
	}
	for _, id := range stored.Missed {
		s.noteMissed(id)
	}
	for name, p := range stored.Peers {
		s.putPeer(peerState{name: name, peerRecord: p.valid(), lost: stored.Suspects[name]})
	}
	s.Offers, s.Expiring = validOffers(stored.Offers), append(s.Expiring, stored.Expiring...)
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
		changed = s.Removed.add(id) || changed
		delete(s.Networks, id)
	}
	for _, e := range n.created {
		if s.Removed.all[e.ID] {
			continue
		}
		s.Progress.Latest = s.Progress.Latest.latest(e.Serial)
		old, known := s.Networks[e.ID]
		switch {
		case !known:
			s.Networks[e.ID], changed = e, true
		case !s.isNumbered(old) && s.isNumbered(e):
			s.Networks[e.ID], changed = entry{Network: old.Network, Serial: e.Serial}, true
		}
	}
	s.Missed = slices.DeleteFunc(s.Missed, s.hasOutcome)
	return changed
}

// hasOutcome reports whether a network exists or has been removed.
func (s *state) hasOutcome(id string) bool {
	_, exists := s.Networks[id]
	return exists || s.Removed.all[id]
}

// noteMissed adds an ID to s.Missed, and reports whether s has changed.
func (s *state) noteMissed(id string) bool {
	if !idPattern.MatchString(id) || s.hasOutcome(id) || slices.Contains(s.Missed, id) {
		return false
	}
	s.Missed = append(s.Missed, id)
	s.Missed = s.Missed[max(len(s.Missed)-maxMissed, 0):]
	return true
}

// isNumbered reports whether a network has a serial of the current series.
func (s *state) isNumbered(e entry) bool { return s.Progress.Latest.covers(e.Serial) }

// unnumbered returns the IDs of the networks that need a serial.
func (s *state) unnumbered() map[string]bool {
	ids := map[string]bool{}
	for id, e := range s.Networks {
		if !s.isNumbered(e) {
			ids[id] = true
		}
	}
	return ids
}

func (s *state) isQuiet() bool { return s.Progress.Quiet >= quietHours }

// advance moves the horizon, and forgets the removals that are no longer needed. It reports whether s has changed.
func (s *state) advance(to serial, now time.Time) (changed bool) {
	old := s.Horizon
	s.Horizon = old.latest(to)
	changed = s.Horizon != old
	if s.isQuiet() {
		changed = s.forgetRemovals(now) || changed
	}
	return changed
}

func (s *state) networkTable() *networkTable {
	list := slices.Grow([]Network(nil), len(s.Networks))
	for _, e := range s.Networks {
		list = append(list, e.Network)
	}
	slices.SortFunc(list, byName)
	return newNetworkTable(list)
}

func (s *state) putPeer(p peerState) {
	s.Peers[p.name] = p.peerRecord
	delete(s.Suspects, p.name)
	if p.lost {
		s.Suspects[p.name] = true
	}
}
