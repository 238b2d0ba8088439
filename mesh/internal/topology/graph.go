package topology

import (
	"iter"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/peer"
)

// Graph is an immutable snapshot of the topology. Peers are numbered in the order of their names,
// and routing tables are computed on first use (section 6 of docs/protocol/weavenet-mesh.md). A
// Graph is safe for concurrent use.
type Graph struct {
	self        number
	names       []peer.Name // by number
	entries     []*Entry    // by number
	all         adjacency   // every listed connection
	established []bool      // for each edge in all, whether its peer lists it as established
	partial     bool        // some connections lead to unknown peers and were left out

	unicastAll func() []number // next hop by destination, or nowhere; self for the local peer
	unicast    func() []number // the same over established and symmetric edges
	symmetric  func() adjacency

	flood    floods // broadcast trees for frames, over established and symmetric edges
	floodAll floods // broadcast trees for gossip, over all edges
}

// floods caches, for each source, the local peer's children in that source's broadcast tree. An
// element is nil until it has been computed.
type floods []atomic.Pointer[[]peer.Name]

// number is the index of a peer in a Graph. It has 16 bits because a large mesh has millions of
// edges.
type number uint16

// nowhere marks a missing route. It is larger than MaxPeers.
const nowhere = ^number(0)

// adjacency holds the edges of all peers in compressed sparse row form. Each peer's edges are
// sorted.
type adjacency struct {
	start []int32 // offset of each peer's edges, followed by the total
	to    []number
}

// of returns the neighbours of a peer.
func (a adjacency) of(p number) []number { return a.to[a.start[p]:a.start[p+1]] }

// Added returns the peers that are in g but not in prev.
func (g *Graph) Added(prev *Graph) (names []peer.Name) {
	old := 0
	for _, name := range g.names {
		for old < len(prev.names) && prev.names[old] < name {
			old++
		}
		if old == len(prev.names) || prev.names[old] != name {
			names = append(names, name)
		}
	}
	return names
}

// number returns the number of a peer.
func (g *Graph) number(name peer.Name) (n number, known bool) {
	i, known := find(g.names, name)
	return number(i), known
}

// lists reports whether p lists q as established.
func (g *Graph) lists(p, q number) bool {
	i, ok := slices.BinarySearch(g.all.of(p), q)
	return ok && g.established[int(g.all.start[p])+i]
}

func (g *Graph) makeSymmetric() adjacency {
	sym := adjacency{start: make([]int32, 1, len(g.names)+1), to: make([]number, 0, len(g.all.to))}
	for p := range number(len(g.names)) {
		for i, q := range g.all.of(p) {
			if g.established[int(g.all.start[p])+i] && g.lists(q, p) {
				sym.to = append(sym.to, q)
			}
		}
		sym.start = append(sym.start, int32(len(sym.to)))
	}
	return sym
}

// sameRoutes reports whether both graphs have the same peers and the same established edges.
func (g *Graph) sameRoutes(other *Graph) bool {
	if g == other {
		return true
	}
	if !slices.Equal(g.names, other.names) {
		return false
	}
	var ours, theirs []number
	for p := range number(len(g.names)) {
		ours, theirs = g.appendEstablished(ours[:0], p), other.appendEstablished(theirs[:0], p)
		if !slices.Equal(ours, theirs) {
			return false
		}
	}
	return true
}

func (g *Graph) appendEstablished(edges []number, p number) []number {
	for i, q := range g.all.of(p) {
		if g.established[int(g.all.start[p])+i] {
			edges = append(edges, q)
		}
	}
	return edges
}

// next looks up the next hop to dst in a routing table.
func (g *Graph) next(table []number, dst peer.Name) (hop peer.Name, ok bool) {
	i, known := g.number(dst)
	if !known || i == g.self || table[i] == nowhere {
		return 0, false
	}
	return g.names[table[i]], true
}

// find is [slices.BinarySearch] without the branches that the CPU mispredicts.
func find(names []peer.Name, name peer.Name) (at int, found bool) {
	for n := len(names); n > 0; {
		half := (n + 1) / 2
		if names[at+half-1] < name {
			at += half
		}
		n -= half
	}
	return at, at < len(names) && names[at] == name
}

// Entries returns all entries, sorted by name. The caller must not modify the slice.
func (g *Graph) Entries() []*Entry { return g.entries }

// Own returns the local peer's entry.
func (g *Graph) Own() *Entry { return g.entries[g.self] }

// Entry returns a peer's entry, or nil if the peer is unknown.
func (g *Graph) Entry(name peer.Name) *Entry {
	if i, known := g.number(name); known {
		return g.entries[i]
	}
	return nil
}

// Neighbours yields the known peers that the named peer lists as connected.
func (g *Graph) Neighbours(name peer.Name) iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		if p, known := g.number(name); known {
			for _, q := range g.all.of(p) {
				if !yield(g.entries[q]) {
					return
				}
			}
		}
	}
}

// Degree returns the number of peers that Neighbours yields.
func (g *Graph) Degree(name peer.Name) int {
	if p, known := g.number(name); known {
		return len(g.all.of(p))
	}
	return 0
}

// GossipHop returns the next hop to dst over any listed connections.
func (g *Graph) GossipHop(dst peer.Name) (peer.Name, bool) { return g.next(g.unicastAll(), dst) }

// FrameHop returns the next hop to dst over connections that both ends list as established.
func (g *Graph) FrameHop(dst peer.Name) (peer.Name, bool) { return g.next(g.unicast(), dst) }

// Reaches reports whether gossip has a route to another peer.
func (g *Graph) Reaches(name peer.Name) bool {
	_, ok := g.GossipHop(name)
	return ok
}

// Reachable returns the number of other peers to which gossip has a route.
func (g *Graph) Reachable() (n int) {
	for dst, hop := range g.unicastAll() {
		if hop != nowhere && number(dst) != g.self {
			n++
		}
	}
	return n
}
