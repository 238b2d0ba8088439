package topology

import (
	"cmp"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// A leaf lists only one of its connections, its uplink, as established, and lists the other connections as
// silent. Peers of every version therefore route neither frames nor messages through it.

// Leaves returns the leaves, sorted by name. The caller must not modify the result.
func (g *Graph) Leaves() []peer.Name { return g.leaves }

// IsLeaf reports whether a peer is known to be a leaf.
func (g *Graph) IsLeaf(name peer.Name) bool {
	_, found := slices.BinarySearch(g.leaves, name)
	return found
}

// IsLeaf is like [Graph.IsLeaf], but includes the entries that have arrived since the last Rebuild.
func (t *Topology) IsLeaf(name peer.Name) bool { return t.leaves[name] }

// Silent reports whether messages avoid the connection to a neighbour.
func (g *Graph) Silent(neighbour peer.Name) bool {
	q, known := g.number(neighbour)
	return !known || g.silent()[pair{g.self, q}]
}

// Carries reports whether a neighbour lists its connection to the local peer as established, and whether it
// can pass frames on to a further peer that is not a leaf.
func (g *Graph) Carries(neighbour peer.Name) (toSelf, onwards bool) {
	p, known := g.number(neighbour)
	if !known {
		return false, false
	}

	all := g.edges()
	onwards = !g.IsLeaf(neighbour) && slices.ContainsFunc(all.of(p), func(q number) bool {
		return all.lists(p, q) && all.lists(q, p) && !g.IsLeaf(g.names[q])
	})
	return all.lists(p, g.self), onwards
}

// Hubs returns the other peers that are not leaves, in the order in which a leaf should try them. The peers that
// another leaf has reached come first. The order of the first ring spreads the leaves over them.
func (g *Graph) Hubs() []peer.Name {
	proven := map[peer.Name]bool{}
	for _, leaf := range g.leaves {
		for e := range g.Neighbours(leaf) {
			proven[e.Name] = true
		}
	}

	self := g.names[g.self]
	rank := func(name peer.Name) uint64 {
		ahead := (Position(name, 0) - Position(self, 0)) >> 1
		if !proven[name] {
			ahead |= 1 << 63
		}
		return ahead
	}

	hubs := slices.DeleteFunc(slices.Clone(g.names), func(name peer.Name) bool { return name == self || g.IsLeaf(name) })
	slices.SortFunc(hubs, func(a, b peer.Name) int { return cmp.Compare(rank(a), rank(b)) })
	return hubs
}

func withoutLeaves(names, leaves []peer.Name) []peer.Name {
	if len(leaves) == 0 {
		return names
	}

	return slices.DeleteFunc(slices.Clone(names), func(name peer.Name) bool {
		_, isLeaf := slices.BinarySearch(leaves, name)
		return isLeaf
	})
}
