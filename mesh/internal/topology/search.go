package topology

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/peer"
)

// lastResortCost is the length of an edge that is to be used only where no other edges lead. It
// exceeds the length of every path over ordinary edges.
const lastResortCost = MaxPeers

// A network is a set of edges over which one kind of traffic is routed.
type network struct {
	self       number
	edges      adjacency // of length 1
	lastResort adjacency // of length lastResortCost; may be the zero value

	// keep selects among edges; nil selects all. A search asks only about the edges that lead to a peer
	// that it has not reached yet, which is much cheaper than filtering all of them first.
	keep func(p, q number) bool
}

// A tree holds the shortest paths from one source.
type tree struct {
	dist []int32  // -1 for unreachable peers
	hop  []number // the local peer's child that leads to each peer, or nowhere

	parent number // of the local peer, or nowhere
}

// search returns the tree of a source. It visits peers at the same distance in the order of their
// names, so that all peers compute the same tree.
func (n network) search(src number) *tree { return n.searchUntil(src, nowhere) }

// searchUntil is like search, but may leave the tree incomplete once it has all children of the peer last.
//
// This is Dijkstra's algorithm. With only two edge lengths it needs no heap: it is a breadth-first
// search, plus a queue of the peers whose last-resort edges have yet to be followed.
func (n network) searchUntil(src, last number) *tree {
	size := len(n.edges.start) - 1
	t := &tree{dist: slices.Repeat([]int32{-1}, size), hop: slices.Repeat([]number{nowhere}, size), parent: nowhere}
	t.dist[src] = 0
	unreached := size - 1
	level, next, postponed := []number{src}, []number(nil), []number(nil)
	follow := func(p number, edges []number, keep func(p, q number) bool, dist int32) {
		for _, q := range edges {
			if t.dist[q] >= 0 || keep != nil && !keep(p, q) {
				continue
			}
			if t.dist[q], t.hop[q] = dist, t.hop[p]; p == n.self {
				t.hop[q] = q
			} else if q == n.self {
				t.parent = p
			}
			next = append(next, q)
			unreached--
		}
	}
	for dist := int32(1); unreached > 0 && len(level)+len(postponed) > 0; dist++ {
		if len(level) == 0 {
			dist = t.dist[postponed[0]] + lastResortCost
		}
		for ; len(postponed) > 0 && t.dist[postponed[0]]+lastResortCost == dist; postponed = postponed[1:] {
			follow(postponed[0], n.lastResort.of(postponed[0]), nil, dist)
		}
		t.sortLevel(level)
		for _, p := range level {
			follow(p, n.edges.of(p), n.keep, dist)
			if p == last && len(n.lastResort.to) == 0 {
				return t
			}
		}
		if len(n.lastResort.to) > 0 {
			postponed = append(postponed, level...)
		}
		level, next = next, level[:0]
	}
	return t
}

// sortLevel sorts a list of all peers that have one distance. Most peers of a sparse mesh are in one or two
// such levels, and collecting these peers again in order is several times faster than sorting them.
func (t *tree) sortLevel(level []number) {
	if len(level) <= len(t.dist)/32 {
		slices.Sort(level)
		return
	}
	dist, next := t.dist[level[0]], 0
	for p, d := range t.dist {
		if d == dist {
			level[next] = number(p)
			next++
		}
	}
}

// reached reports for each peer whether the tree includes it.
func (t *tree) reached() []bool {
	reached := make([]bool, len(t.dist))
	for p, dist := range t.dist {
		reached[p] = dist >= 0
	}
	return reached
}

// A forest computes and caches the trees of a network. Concurrent callers may each compute a result,
// which is cheaper than making them wait.
type forest struct {
	network
	names    []peer.Name
	trees    []atomic.Pointer[tree]           // by source
	branches []atomic.Pointer[branch]         // by source; kept without the tree, which is much larger
	subtrees func() []atomic.Pointer[subtree] // likewise; most meshes never need them
}

// newForest returns the forest over the listed connections for which keep returns true. keep may be nil.
func (g *Graph) newForest(keep func(p, q number) bool, lastResort adjacency) *forest {
	n := len(g.names)
	return &forest{
		network: network{g.self, g.edges().adjacency, lastResort, keep}, names: g.names,
		trees: make([]atomic.Pointer[tree], n), branches: make([]atomic.Pointer[branch], n),
		subtrees: sync.OnceValue(func() []atomic.Pointer[subtree] { return make([]atomic.Pointer[subtree], n) }),
	}
}

// tree returns the tree of a source.
func (f *forest) tree(src number) *tree {
	t := f.trees[src].Load()
	if t == nil {
		t = f.search(src)
		f.trees[src].Store(t)
	}
	return t
}

// A branch holds the local peer's neighbours in a tree.
type branch struct {
	parent   peer.Name // zero if the local peer is the source, or is not in the tree
	children []peer.Name
}

// branch returns the local peer's branch in the tree of a source.
func (f *forest) branch(source peer.Name) branch {
	src, known := find(f.names, source)
	if !known {
		return branch{}
	}
	if cached := f.branches[src].Load(); cached != nil {
		return *cached
	}
	t, b := f.searchUntil(number(src), f.self), &branch{}
	if t.parent != nowhere {
		b.parent = f.names[t.parent]
	}
	for q, hop := range t.hop {
		if hop == number(q) {
			b.children = append(b.children, f.names[q])
		}
	}
	f.branches[src].Store(b)
	return *b
}

// A subtree holds the peers below the local peer in a tree, by the child that leads to them. Each list
// includes the child.
type subtree map[peer.Name][]number

// subtree returns the local peer's subtree in the tree of a source.
func (f *forest) subtree(source peer.Name) subtree {
	src, known := find(f.names, source)
	if !known {
		return nil
	}

	cache := &f.subtrees()[src]
	if cached := cache.Load(); cached != nil {
		return *cached
	}

	below := subtree{}
	for p, hop := range f.search(number(src)).hop {
		if hop != nowhere {
			child := f.names[hop]
			below[child] = append(below[child], number(p))
		}
	}
	cache.Store(&below)
	return below
}

// filter returns the edges for which keep returns true.
func (a adjacency) filter(keep func(p, q number) bool) adjacency {
	kept := adjacency{start: make([]int32, 1, len(a.start)), to: make([]number, 0, len(a.to))}
	for p := range number(len(a.start) - 1) {
		for _, q := range a.of(p) {
			if keep(p, q) {
				kept.to = append(kept.to, q)
			}
		}
		kept.start = append(kept.start, int32(len(kept.to)))
	}
	return kept
}

// searchWith returns the local peer's tree over the listed connections for which keep returns true.
func (g *Graph) searchWith(keep func(p, q number) bool) *tree {
	return network{self: g.self, edges: g.edges().adjacency, keep: keep}.search(g.self)
}

// ReachesWithout reports whether a neighbour stays reachable without the direct connection to it.
// connected tells which connections are still open, because the graph may lag behind.
func (g *Graph) ReachesWithout(name peer.Name, connected func(peer.Name) bool) bool {
	neighbour, known := g.number(name)
	keep := func(p, q number) bool {
		if p == g.self {
			return q != neighbour && connected(g.names[q])
		}
		return !g.IsLeaf(g.names[p]) // a leaf passes nothing on
	}
	return known && g.searchWith(keep).dist[neighbour] >= 0
}

// ReachedAvoiding reports for each peer, in the order of Entries, whether a path leads to it that
// includes none of the peers to avoid, and does not pass through a leaf.
func (g *Graph) ReachedAvoiding(avoid []peer.Name) []bool {
	return g.searchWith(g.avoiding(avoid)).reached()
}

// ConfirmedAvoiding is like ReachedAvoiding, but passes through a peer only if that peer lists the connection by
// which the path arrives. Otherwise its entry is older than that connection, and may list dead connections.
func (g *Graph) ConfirmedAvoiding(avoid []peer.Name) []bool {
	usable := g.avoiding(avoid)
	mutual := func(p, q number) bool {
		_, listed := slices.BinarySearch(g.edges().of(q), p)
		return listed && usable(p, q)
	}

	reached := g.searchWith(mutual).reached()
	for _, q := range g.edges().of(g.self) {
		reached[q] = reached[q] || usable(g.self, q)
	}
	return reached
}

// avoiding returns a test for the edges that neither lead to a peer to avoid, nor leave another leaf.
func (g *Graph) avoiding(avoid []peer.Name) func(p, q number) bool {
	avoided := make([]bool, len(g.names))
	for _, name := range avoid {
		if p, known := g.number(name); known {
			avoided[p] = true
		}
	}

	relays := func(p number) bool { return p == g.self || !g.IsLeaf(g.names[p]) }
	return func(p, q number) bool { return !avoided[q] && relays(p) }
}
