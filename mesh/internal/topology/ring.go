package topology

import (
	"math"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// A sparse mesh is the union of several rings, each of which orders all peers by a different hash of
// their names. Every peer connects to its successor on each ring. One ring is enough to connect the
// mesh, and a union of random rings is an expander (Law and Siu, "Distributed Construction of Random
// Expander Networks", 2003), so paths are short. A peer that joins or leaves affects only its
// neighbours on the rings. A leaf has successors, but is on no other peer's ring.

const (
	// Rings is the number of rings. Each gives a peer one outbound and one inbound connection.
	Rings = 5
	// RingDepth is how many peers on each ring are candidates, in case the first cannot be reached.
	RingDepth = 4
)

// Position returns the place of a peer on a ring. It is part of the protocol.
func Position(name peer.Name, ring int) uint64 {
	return mix(uint64(name) + uint64(ring+1)*0x9e3779b97f4a7c15)
}

// A RingPlace describes the surroundings of the local peer on one ring.
type RingPlace struct {
	Predecessor peer.Name
	Successors  []peer.Name // nearest first; empty if the local peer is alone
}

// Ring returns the local peer's place on a ring. The caller must not modify the result.
func (g *Graph) Ring(ring int) RingPlace { return g.places()[ring] }

func findPlaces(self peer.Name, names []peer.Name) (places [Rings]RingPlace) {
	for ring := range places {
		p, origin := &places[ring], Position(self, ring)
		ahead := func(name peer.Name) uint64 { return Position(name, ring) - origin }
		p.Predecessor = self
		for _, name := range names {
			distance, at := ahead(name), len(p.Successors)
			for at > 0 && distance < ahead(p.Successors[at-1]) {
				at--
			}
			if name != self && at < RingDepth {
				p.Successors = slices.Insert(p.Successors, at, name)[:min(len(p.Successors)+1, RingDepth)]
			}
			if distance > ahead(p.Predecessor) {
				p.Predecessor = name
			}
		}
	}
	return places
}

// span returns the distance between two peers on the ring where they are closest.
func span(a, b peer.Name) uint64 {
	shortest := uint64(math.MaxUint64)
	for ring := range Rings {
		d := Position(a, ring) - Position(b, ring)
		shortest = min(shortest, d, -d)
	}
	return shortest
}

// Redundant reports whether two paths without a common relay can replace the connection to a
// neighbour, so that sites keep a second bridge if they have one. connected tells which of the local
// connections are still open, because the graph may lag behind.
//
// Only connections with a shorter span count. All peers rank connections in the same way, so two peers
// never close connections that are each other's replacement.
func (g *Graph) Redundant(name peer.Name, connected func(peer.Name) bool) bool {
	neighbour, known := g.number(name)
	if !known {
		return false
	}
	all, limit := g.edges(), span(g.names[g.self], name)
	carriesFrames := all.lists(g.self, neighbour)
	shorter := all.filter(func(p, q number) bool {
		if span(g.names[p], g.names[q]) >= limit || p == g.self && !connected(g.names[q]) {
			return false
		}
		if g.IsLeaf(g.names[p]) || g.IsLeaf(g.names[q]) {
			return false
		}
		return !carriesFrames || all.lists(p, q) && all.lists(q, p)
	})
	dist := network{self: g.self, edges: shorter}.search(g.self).dist
	if dist[neighbour] < 0 {
		return false
	}
	var relays []number
	for p := neighbour; dist[p] > 1; relays = append(relays, p) {
		back := slices.IndexFunc(shorter.of(p), func(q number) bool { return dist[q] == dist[p]-1 })
		if back < 0 { // only one end lists the connection
			return false
		}
		p = shorter.of(p)[back]
	}
	avoidsRelays := func(_, q number) bool { return !slices.Contains(relays, q) }
	return network{self: g.self, edges: shorter, keep: avoidsRelays}.search(g.self).dist[neighbour] >= 0
}
