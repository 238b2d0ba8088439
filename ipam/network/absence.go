package network

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxVacated is the number of subnets of removed networks that new networks avoid. Most absent
	// hosts never return, and each avoided subnet keeps a few tokens in the ring.
	maxVacated = 16
	// maxAbsentPeers is the number of peers that an absence lists.
	maxAbsentPeers = 8
)

// An absence is the subnet of a network in which absent peers had addresses. Their containers may
// still run, and would reach a new network with that subnet until their hosts have caught up. The
// ring forgets those addresses when it reclaims them, so the state has to remember them.
type absence struct {
	Subnet netip.Prefix `json:"subnet"`
	Peers  []peer.Name  `json:"peers"` // never modified
}

// noteAbsences brings state.Absences up to date.
func (h *history) noteAbsences(ring ipam.Ring) {
	table := h.catalog.table.Load()
	present := map[peer.Name]bool{h.cluster.self(): true}
	for name := range h.cluster.registries {
		present[name] = true
	}

	h.store.update(func(s *state) (changed bool) {
		for _, r := range ring.Ranges {
			if present[r.Peer] || r.Free >= r.Size {
				continue
			}
			if n, named := table.containing(r.Start); named {
				changed = s.addAbsence(n.Subnet, r.Peer) || changed
			}
		}
		return s.pruneAbsences(table, present) || changed
	})
}

// addAbsence notes that an absent peer had addresses in a subnet, and reports whether s has changed.
func (s *state) addAbsence(subnet netip.Prefix, name peer.Name) bool {
	i := slices.IndexFunc(s.Absences, func(a absence) bool { return a.Subnet == subnet })
	if i < 0 {
		s.Absences = append(s.Absences, absence{subnet, []peer.Name{name}})
		return true
	}

	a := &s.Absences[i]
	if len(a.Peers) >= maxAbsentPeers || slices.Contains(a.Peers, name) {
		return false
	}
	a.Peers = append(slices.Clip(a.Peers), name)
	return true
}

// pruneAbsences forgets the peers that have returned, and the oldest subnets beyond maxVacated. It
// reports whether s has changed.
func (s *state) pruneAbsences(table *networkTable, present map[peer.Name]bool) (changed bool) {
	var kept []absence
	vacated := 0
	for _, a := range slices.Backward(s.Absences) {
		absent := slices.DeleteFunc(slices.Clone(a.Peers), func(name peer.Name) bool { return present[name] })
		if _, exists := table.bySubnet[a.Subnet]; !exists && len(absent) > 0 {
			vacated++
			if vacated > maxVacated {
				absent = nil
			}
		}

		changed = changed || len(absent) != len(a.Peers)
		if len(absent) > 0 {
			kept = append(kept, absence{a.Subnet, absent})
		}
	}

	slices.Reverse(kept)
	s.Absences = kept
	return changed
}

// subnetsOfAbsent returns the subnets that absent peers may still use.
func (s *store) subnetsOfAbsent() (subnets []netip.Prefix) {
	s.view(func(st *state) {
		for _, a := range st.Absences {
			subnets = append(subnets, a.Subnet)
		}
	})
	return subnets
}
