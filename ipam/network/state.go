package network

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// Prefixes of the keys in the replicated map. A creation and a removal have different keys, and all
// peers write the same value under a key, so the map's last-writer-wins rule never decides anything.
const (
	networkKey = "network/" // and an ID; the value is a Network
	removedKey = "removed/" // and an ID; the value is empty
	peerKey    = "peer/"    // and a peer name; the value is a peerRecord
	gatewayKey = "gateway/" // likewise, but with only the routes; it outlasts the peer's membership
)

// peerRecord announces that a peer has a Registry, and the peer's part in services and routes.
type peerRecord struct {
	Unenforced string        `json:"unenforced,omitempty"`
	Backends   []Backend     `json:"backends,omitempty"`
	Held       []heldAddr    `json:"held,omitempty"`
	Routes     []offerRecord `json:"routes,omitempty"`
	Nickname   string        `json:"nickname,omitempty"` // only with Routes, to name a gateway that has left
}

// hasRecord reports whether a peer is a member with a Registry. It does not decode the record, which may be large.
func (r *Registry) hasRecord(name peer.Name) bool {
	_, known := r.records.Get(peerKey + name.String())
	return known
}

// state holds the records that a peer stores. No network ID is in both Networks and Removed.
type state struct {
	Networks map[string]Network `json:"networks,omitempty"`
	Removed  removals           `json:"removed,omitzero"`
	// Peers holds the last record of each other peer that takes part in services or routes. It lets this peer
	// keep their backends and gateways if it restarts while their daemons are down.
	Peers    map[peer.Name]peerRecord `json:"peers,omitempty"`
	Suspects map[peer.Name]bool       `json:"suspects,omitempty"`
	Offers   []offerRecord            `json:"offers,omitempty"`   // of this peer
	Expiring []heldAddr               `json:"expiring,omitempty"` // this peer's virtual addresses without backends
}

func newState() state {
	return state{Networks: map[string]Network{}, Peers: map[peer.Name]peerRecord{}}
}

func decodeState(data []byte) (state, error) {
	s, stored := newState(), state{}
	if len(data) == 0 {
		return s, nil
	}
	if err := json.Unmarshal(data, &stored); err != nil {
		return s, err
	}
	s.Removed = stored.Removed
	for _, n := range stored.Networks {
		if err := n.check(); err != nil {
			return s, err
		}
		s.merge(news{created: []Network{n}})
	}
	for name, p := range stored.Peers {
		s.Peers[name] = p.valid()
	}
	s.Suspects, s.Offers, s.Expiring = stored.Suspects, validOffers(stored.Offers), append(s.Expiring, stored.Expiring...)
	return s, nil
}

// news are creations and removals of networks, which the state may know already.
type news struct {
	created []Network
	removed []string // IDs
}

// merge adds news to s, and reports whether s has changed.
func (s *state) merge(n news) (changed bool) {
	for _, id := range n.removed {
		changed = s.Removed.add(id) || changed
		delete(s.Networks, id)
	}
	for _, created := range n.created {
		if _, known := s.Networks[created.ID]; !known && !s.Removed.all[created.ID] {
			s.Networks[created.ID], changed = created, true
		}
	}
	return changed
}

// learn merges news into the state, stores the state if it has changed, and publishes the news that the map
// lacks. If the state cannot be stored, it still takes effect, and the next call tries again.
func (r *Registry) learn(n news) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	changed := r.state.merge(n)
	r.unsaved = r.unsaved || changed
	err := r.save()
	if changed {
		maps.DeleteFunc(r.holds, func(_ string, h hold) bool { return r.settled(h) })
		r.apply()
		if r.cfg.OnNetworks != nil {
			r.cfg.OnNetworks()
		}
	}
	for _, created := range n.created {
		r.publish(created.ID)
	}
	for _, id := range n.removed {
		r.publish(id)
	}
	return err
}

// save stores the state if it has unsaved changes. The caller holds mu.
func (r *Registry) save() error {
	if !r.unsaved || r.cfg.SaveState == nil {
		return nil
	}
	if r.cfg.SaveArchive != nil {
		if err := r.state.Removed.archive(r.cfg.SaveArchive); err != nil { // the state keeps them until the next attempt
			r.cfg.Log.Warn("removed networks not archived", "err", err)
		}
	}
	data, _ := json.Marshal(r.state) // plain values
	if err := r.cfg.SaveState(data); err != nil {
		return fmt.Errorf("store the networks: %w", err)
	}
	r.unsaved = false
	return nil
}

// apply makes a change of the networks take effect. The caller holds mu.
func (r *Registry) apply() {
	list := slices.SortedFunc(maps.Values(r.state.Networks), byName)
	r.exclude()
	subnets := make([]netip.Prefix, len(list))
	for i, n := range list {
		subnets[i] = n.Subnet
	}
	r.cfg.IPAM.Spread(subnets)
	r.list.Store(newNetworkTable(list))
	r.invalidate() // services name their network
	if slices.ContainsFunc(r.own.Held, r.isOrphan) {
		chans.Wake(r.maintain)
	}
	r.notify()
}

// notify wakes the callers that wait for r.changed. The caller holds mu.
func (r *Registry) notify() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// exclude keeps the allocator away from networks and virtual addresses. The holder of a virtual address
// has allocated it, but that protects it only until the holder leaves. The caller holds mu.
func (r *Registry) exclude() {
	excluded := slices.Clone(r.reserved)
	for _, n := range r.state.Networks {
		excluded = append(excluded, n.Subnet)
	}
	for _, h := range r.holds {
		excluded = append(excluded, h.Network.Subnet)
	}
	r.cfg.IPAM.Exclude(excluded)
}
