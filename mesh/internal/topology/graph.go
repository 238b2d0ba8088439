package topology

import (
	"iter"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/peer"
)

// Graph is an immutable snapshot of the topology. Peers are numbered in the order of their names,
// and edges and routing tables are computed on first use (section 6 of
// docs/protocol/weavenet-mesh.md). A Graph is safe for concurrent use.
type Graph struct {
	self    number
	names   []peer.Name // by number
	entries []*Entry    // by number
	leaves  []peer.Name // sorted

	impaired []peer.Name // as in Topology; saves reading all entries

	edges func() *edges // every listed connection
	// base is the most recent graph whose edges have been computed, which may be this graph. It is nil
	// if there is no such graph.
	base atomic.Pointer[Graph]

	places func() [Rings]RingPlace // shared by successive graphs with the same peers

	listed     func() *tree         // from the local peer, over every listed connection
	silent     func() map[pair]bool // connections that messages avoid
	fallbacks  func() map[pair]bool // connections that carry frames themselves
	unicasts   func() []number      // the next hop of unicasts by destination, or nowhere
	broadcasts func() *forest       // for gossip
	frames     func() *forest

	destinations func() map[number]int  // caches countDestinations
	filters      func() []ChannelFilter // caches readFilters
}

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

// Index returns the position of a peer in Entries.
func (g *Graph) Index(name peer.Name) (i int, known bool) { return find(g.names, name) }

// lists reports whether p lists q as established.
func (l *edges) lists(p, q number) bool {
	i, ok := slices.BinarySearch(l.of(p), q)
	return ok && l.established[int(l.start[p])+i]
}

// sameRoutes reports whether both graphs have the same peers and the same edges for frames.
func (g *Graph) sameRoutes(other *Graph) bool {
	if g == other {
		return true
	}
	if !slices.Equal(g.names, other.names) || !maps.Equal(g.fallbacks(), other.fallbacks()) {
		return false
	}
	if g.edges() == other.edges() {
		return true
	}
	var ours, theirs []number
	for p := range number(len(g.names)) {
		ours, theirs = g.edges().appendEstablished(ours[:0], p), other.edges().appendEstablished(theirs[:0], p)
		if !slices.Equal(ours, theirs) {
			return false
		}
	}
	return true
}

func (l *edges) appendEstablished(to []number, p number) []number {
	for i, q := range l.of(p) {
		if l.established[int(l.start[p])+i] {
			to = append(to, q)
		}
	}
	return to
}

// next looks up the next hop to dst in a routing table.
func (g *Graph) next(table []number, dst peer.Name) (hop peer.Name, ok bool) {
	i, known := g.number(dst)
	if !known || i == g.self || table[i] == nowhere {
		return 0, false
	}
	return g.names[table[i]], true
}

// find is like [slices.BinarySearch]. Its cost is dominated by cache misses, so it starts where the
// name would be if the names were evenly spread, as random and consecutive names are, and widens the
// range from there. For other distributions it takes at most twice as many steps.
func find(names []peer.Name, name peer.Name) (at int, found bool) {
	last := len(names) - 1
	if last < 0 || name <= names[0] {
		return 0, last >= 0 && name == names[0]
	}
	if name > names[last] {
		return len(names), false
	}
	guess := int(float64(name-names[0])/float64(names[last]-names[0])*float64(last) + 0.5)
	if names[guess] == name {
		return guess, true
	}
	low, high := guess, guess
	for step := 4; names[low] > name; step *= 4 {
		low, high = max(0, low-step), low
	}
	for step := 4; names[high] < name; step *= 4 {
		low, high = high, min(last, high+step)
	}
	at, found = slices.BinarySearch(names[low:high+1], name)
	return low + at, found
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
			for _, q := range g.edges().of(p) {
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
		return len(g.edges().of(p))
	}
	return 0
}

// Reaches reports whether gossip has a route to another peer.
func (g *Graph) Reaches(name peer.Name) bool {
	_, ok := g.GossipHop(name)
	return ok
}

// Reachable returns the number of other peers to which gossip has a route.
func (g *Graph) Reachable() (n int) {
	for _, dist := range g.listed().dist {
		if dist > 0 {
			n++
		}
	}
	return n
}
