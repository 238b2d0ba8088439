package topology

import (
	"iter"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Routes implements overlay.Routes for one snapshot of the mesh.
type Routes struct {
	g     *Graph
	ids   *ShortIDs
	trees []atomic.Pointer[[]number] // by source, the next hop to each peer; nil until computed
	dists []atomic.Pointer[[]int32]  // by source, the distance to each peer; nil until computed
}

var _ overlay.MeasuredRoutes = (*Routes)(nil)

// NewRoutes returns the data plane's routes for a graph.
func NewRoutes(g *Graph, ids *ShortIDs) *Routes {
	n := len(g.names)
	return &Routes{g: g, ids: ids, trees: make([]atomic.Pointer[[]number], n), dists: make([]atomic.Pointer[[]int32], n)}
}

// NextHop implements overlay.Routes.
func (r *Routes) NextHop(dst peer.Name) (peer.Name, bool) { return r.g.FrameHop(dst) }

// Flood implements overlay.Routes.
func (r *Routes) Flood(src peer.Name) []peer.Name {
	return r.g.broadcast(r.g.flood(), r.g.symmetric(), src)
}

// FloodHop implements overlay.Routes.
func (r *Routes) FloodHop(src, dst peer.Name) (peer.Name, bool) {
	s, known := r.g.number(src)
	if !known {
		return 0, false
	}
	tree := r.trees[s].Load()
	if tree == nil {
		hops := r.g.hopsAlong(r.g.symmetric(), s)
		tree = &hops
		r.trees[s].Store(tree)
	}
	return r.g.next(*tree, dst)
}

// Distance implements overlay.MeasuredRoutes.
func (r *Routes) Distance(from, to peer.Name) (int, bool) {
	src, hasSrc := r.g.number(from)
	dst, hasDst := r.g.number(to)
	if !hasSrc || !hasDst {
		return 0, false
	}
	dist := r.dists[src].Load()
	if dist == nil {
		computed := r.g.symmetric().distances(src)
		dist = &computed
		r.dists[src].Store(dist)
	}
	return int((*dist)[dst]), (*dist)[dst] > 0 || src == dst
}

// Peers implements overlay.Routes.
func (r *Routes) Peers() (names []peer.Name) {
	for i, hop := range r.g.unicast() {
		if hop != nowhere {
			names = append(names, r.g.names[i])
		}
	}
	return names
}

// ShortID implements overlay.Routes.
func (r *Routes) ShortID(name peer.Name) (peer.ShortID, bool) {
	id, ok := r.ids.byName[name]
	return id, ok
}

// Named implements overlay.Routes.
func (r *Routes) Named(id peer.ShortID) (peer.Name, bool) {
	name, ok := r.ids.byID[id]
	return name, ok
}

// CachedFloods yields the broadcast routes that the data plane has needed so far, by source.
func (g *Graph) CachedFloods() iter.Seq2[peer.Name, []peer.Name] {
	return func(yield func(peer.Name, []peer.Name) bool) {
		for src := range g.flood() {
			if set := g.flood()[src].Load(); set != nil && !yield(g.names[src], *set) {
				return
			}
		}
	}
}
