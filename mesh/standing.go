package mesh

import (
	"slices"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	_ overlay.MeasuredRoutes = (*frameRoutes)(nil)
	_ overlay.MeshRoutes     = (*frameRoutes)(nil)
)

// frameRoutes is the overlay.Routes of a router.
type frameRoutes struct {
	*topology.Routes
	standing
}

// standing is an immutable snapshot of the membership information that the data plane needs.
type standing struct {
	sparse    bool
	hasLeaves bool
	names     []peer.Name         // sorted; omits the peers whose state is zero
	states    []overlay.PeerState // parallel to names
}

// standing returns the current snapshot, given the result of restarts.stopping.
func (m *membership) standing(stopping, returned []peer.Name) standing {
	r := m.roster()
	entries, leaves := r.graph.Entries(), r.graph.Leaves()
	s := standing{
		sparse:    m.planner.Sparse(),
		hasLeaves: len(leaves) > 0,
		names:     make([]peer.Name, 0, len(entries)),
		states:    make([]overlay.PeerState, 0, len(entries)),
	}

	for i, e := range entries {
		alive, reason := r.state(i)
		state := overlay.PeerState{
			Alive:    alive,
			Dead:     !alive && (reason == reasonSilent || reason == reasonLeft),
			OnDemand: e.Details.Sparse(),
		}
		if state != (overlay.PeerState{}) {
			s.names = append(s.names, e.Name)
			s.states = append(s.states, state)
		}
	}

	for _, name := range leaves {
		s.edit(name).Leaf = true
	}
	for _, name := range stopping {
		s.edit(name).Stopping = true
	}
	for _, name := range returned {
		s.edit(name).Returned = true
	}
	return s
}

// edit returns the state of a peer, and adds the peer if necessary.
func (s *standing) edit(name peer.Name) *overlay.PeerState {
	i, found := slices.BinarySearch(s.names, name)
	if !found {
		s.names = slices.Insert(s.names, i, name)
		s.states = slices.Insert(s.states, i, overlay.PeerState{})
	}
	return &s.states[i]
}

func (s *standing) equal(other standing) bool {
	return s.sparse == other.sparse && slices.Equal(s.names, other.names) && slices.Equal(s.states, other.states)
}

// Sparse reports whether the mesh exceeds Config.FullMesh.
func (s *standing) Sparse() bool { return s.sparse }

// HasLeaves implements [overlay.MeshRoutes].
func (s *standing) HasLeaves() bool { return s.hasLeaves }

// PeerState implements [overlay.MeshRoutes].
func (s *standing) PeerState(name peer.Name) overlay.PeerState {
	i, found := slices.BinarySearch(s.names, name)
	if !found {
		return overlay.PeerState{}
	}
	return s.states[i]
}
