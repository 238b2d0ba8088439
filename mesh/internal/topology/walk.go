package topology

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// walk is a breadth-first search that visits the peers of each level in the order of their names,
// so that all peers compute the same tree.
type walk struct {
	adj     adjacency
	reached []bool
	// hop is optional. For each peer that is reached via from, it receives the neighbour of from that
	// leads there.
	hop  []number
	from number
}

func newWalk(adj adjacency) *walk { return &walk{adj: adj, reached: make([]bool, len(adj.start)-1)} }

// run searches from src and reports whether it reached stop, where the search ends.
func (w *walk) run(src, stop number) bool {
	w.reached[src] = true
	level, next := []number{src}, []number(nil)
	for len(level) > 0 {
		slices.Sort(level)
		for _, p := range level {
			if p == stop {
				return true
			}
			for _, q := range w.adj.of(p) {
				if w.reached[q] {
					continue
				}
				w.reached[q] = true
				next = append(next, q)
				if w.hop == nil {
					continue
				}
				w.hop[q] = q
				if p != w.from {
					w.hop[q] = w.hop[p]
				}
			}
		}
		level, next = next, level[:0]
	}
	return false
}

func (g *Graph) hops(adj adjacency) []number {
	hop := g.hopsAlong(adj, g.self)
	hop[g.self] = g.self
	return hop
}

// hopsAlong returns the next hop to each peer that a broadcast from src reaches via the local peer.
func (g *Graph) hopsAlong(adj adjacency, src number) []number {
	hop := make([]number, len(g.entries))
	for i := range hop {
		hop[i] = nowhere
	}
	w := newWalk(adj)
	w.hop, w.from = hop, g.self
	w.run(src, nowhere)
	return hop
}

// reached reports for each peer whether any listed connections lead to it.
func (g *Graph) reached() []bool {
	w := newWalk(g.edges().adjacency)
	w.run(g.self, nowhere)
	return w.reached
}

// Distances returns the number of hops to each peer, in the order of Entries. The distance is 0 for
// the local peer and for unreachable peers.
func (g *Graph) Distances() []int32 { return g.edges().distances(g.self) }

// distances returns the number of hops from src to each peer; 0 for src and for unreachable peers.
func (a adjacency) distances(src number) []int32 {
	dist := make([]int32, len(a.start)-1)
	level, next := []number{src}, []number(nil)
	for steps := int32(1); len(level) > 0; steps++ {
		for _, p := range level {
			for _, q := range a.of(p) {
				if dist[q] == 0 && q != src {
					dist[q] = steps
					next = append(next, q)
				}
			}
		}
		level, next = next, level[:0]
	}
	return dist
}

// ReachesWithout reports whether a neighbour stays reachable without the direct connection to it.
// connected tells which connections are still open, because the graph may lag behind.
func (g *Graph) ReachesWithout(name peer.Name, connected func(peer.Name) bool) bool {
	neighbour, known := g.number(name)
	if !known {
		return false
	}
	adj := adjacency{start: g.edges().start, to: slices.Clone(g.edges().to)}
	own := adj.of(g.self)
	for i, q := range own {
		if q == neighbour || !connected(g.names[q]) {
			own[i] = g.self // a self-loop has no effect
		}
	}
	return newWalk(adj).run(g.self, neighbour)
}
