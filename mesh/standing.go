package mesh

import (
	"slices"

	"github.com/overweave/overweave/internal/link/optional"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	_ overlay.MeasuredRoutes = (*frameRoutes)(nil)
	_ optional.SparseRoutes  = (*frameRoutes)(nil)
	_ optional.WatchedRoutes = (*frameRoutes)(nil)
	_ optional.LeafRoutes    = (*frameRoutes)(nil)
	_ optional.RestartRoutes = (*frameRoutes)(nil)
)

// frameRoutes is the overlay.Routes of a router.
type frameRoutes struct {
	*topology.Routes
	standing
}

// standing is an immutable snapshot of the membership information that the data plane needs.
type standing struct {
	sparse             bool
	alive, onDemand    []peer.Name // sorted
	dead               []peer.Name // sorted; the other peers that are not alive are merely cut off
	leaves             []peer.Name // sorted
	stopping, returned []peer.Name // sorted
}

func (m *membership) standing() standing {
	s, r := standing{sparse: m.planner.Sparse()}, m.roster()
	s.leaves = r.graph.Leaves()
	for i, e := range r.graph.Entries() {
		switch alive, reason := r.state(i); {
		case alive:
			s.alive = append(s.alive, e.Name)
		case reason == reasonSilent || reason == reasonLeft:
			s.dead = append(s.dead, e.Name)
		}
		if e.Details.Sparse() {
			s.onDemand = append(s.onDemand, e.Name)
		}
	}
	return s
}

func (s standing) equal(other standing) bool {
	return s.sparse == other.sparse && slices.Equal(s.alive, other.alive) && slices.Equal(s.onDemand, other.onDemand) &&
		slices.Equal(s.stopping, other.stopping) && slices.Equal(s.returned, other.returned) && slices.Equal(s.leaves, other.leaves) &&
		slices.Equal(s.dead, other.dead)
}

// Returned reports whether a stopping peer has connected again as a new instance.
func (s standing) Returned(name peer.Name) bool { return slices.Contains(s.returned, name) }

// Stopping reports whether a peer has announced its stop.
func (s standing) Stopping(name peer.Name) bool {
	_, found := slices.BinarySearch(s.stopping, name)
	return found
}

// Sparse reports whether the mesh exceeds Config.FullMesh.
func (s standing) Sparse() bool { return s.sparse }

// Alive reports whether a peer is known, and has neither failed nor left.
func (s standing) Alive(name peer.Name) bool {
	_, found := slices.BinarySearch(s.alive, name)
	return found
}

// Dead reports whether the watchers of a peer have declared it dead, or the peer has left.
func (s standing) Dead(name peer.Name) bool {
	_, found := slices.BinarySearch(s.dead, name)
	return found
}

// OnDemand reports whether a peer can take part in a sparse mesh, where traffic opens the paths.
func (s standing) OnDemand(name peer.Name) bool {
	_, found := slices.BinarySearch(s.onDemand, name)
	return found
}

// Leaf reports whether a peer is a leaf.
func (s standing) Leaf(name peer.Name) bool {
	_, found := slices.BinarySearch(s.leaves, name)
	return found
}

// HasLeaves reports whether any peer is a leaf.
func (s standing) HasLeaves() bool { return len(s.leaves) > 0 }
