package topology

import (
	"iter"
	"math"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// frameRoutes returns the forest for frames. Its edges are the connections that both ends list as
// established. Connections that both ends list in Profile.Fallbacks are the last resort, so they change
// no route between peers that UDP connects, and peers that know nothing of them agree on those routes.
func (g *Graph) frameRoutes() *forest {
	all := g.edges()
	established := func(p, q number) bool { return all.lists(p, q) && all.lists(q, p) }
	var overTCP adjacency
	if listed := g.fallbacks(); len(listed) > 0 {
		overTCP = all.filter(func(p, q number) bool { return listed[pair{p, q}] && listed[pair{q, p}] })
	}
	return g.newForest(established, overTCP)
}

// A pair is a peer and a neighbour that the peer lists in its details.
type pair [2]number

// pairs collects the neighbours that list returns for each impaired peer.
func (g *Graph) pairs(list func(*Entry) []peer.Name) map[pair]bool {
	set := map[pair]bool{}
	for _, reporter := range g.impaired {
		p, _ := g.number(reporter)
		for _, name := range list(g.entries[p]) {
			if q, known := g.number(name); known {
				set[pair{p, q}] = true
			}
		}
	}
	return set
}

func (g *Graph) fallbackEdges() map[pair]bool {
	return g.pairs(func(e *Entry) []peer.Name { return e.Details.Profile().Fallbacks })
}

// FrameHop returns the next hop of frames to dst.
func (g *Graph) FrameHop(dst peer.Name) (peer.Name, bool) {
	return g.next(g.frames().tree(g.self).hop, dst)
}

// FrameDetour reports whether frames could reach a neighbour over other established links, if they left
// this peer only via the neighbours for which allowed returns true.
//
// A detour is safe if all its links have a shorter span than the link that it replaces. As with
// [Graph.Redundant], the mesh stays connected even if all links with a safe detour are withdrawn at once.
func (g *Graph) FrameDetour(to peer.Name, allowed func(hop peer.Name) bool) (exists, safe bool) {
	all := g.frames().network
	reachesBelow := func(limit uint64) bool {
		others := network{self: g.self, edges: all.edges, keep: func(p, q number) bool {
			if p == g.self && (g.names[q] == to || !allowed(g.names[q])) {
				return false
			}
			return all.keep(p, q) && span(g.names[p], g.names[q]) < limit
		}}
		_, ok := g.next(others.search(g.self).hop, to)
		return ok
	}
	safe = reachesBelow(span(g.names[g.self], to))
	return safe || reachesBelow(math.MaxUint64), safe
}

// CachedFloods yields the broadcast routes that the data plane has needed so far, by source.
func (g *Graph) CachedFloods() iter.Seq2[peer.Name, []peer.Name] {
	return func(yield func(peer.Name, []peer.Name) bool) {
		for src, name := range g.names {
			if b := g.frames().branches[src].Load(); b != nil && !yield(name, b.children) {
				return
			}
		}
	}
}

// Routes implements overlay.MeasuredRoutes for one snapshot of the mesh.
type Routes struct {
	g   *Graph
	ids *ShortIDs
}

var _ overlay.MeasuredRoutes = (*Routes)(nil)

// NewRoutes returns the data plane's routes for a graph.
func NewRoutes(g *Graph, ids *ShortIDs) *Routes { return &Routes{g: g, ids: ids} }

// NextHop implements overlay.Routes.
func (r *Routes) NextHop(dst peer.Name) (peer.Name, bool) { return r.g.FrameHop(dst) }

// Flood implements overlay.Routes.
func (r *Routes) Flood(src peer.Name) []peer.Name { return r.g.frames().branch(src).children }

// FloodHop implements overlay.Routes.
func (r *Routes) FloodHop(src, dst peer.Name) (peer.Name, bool) {
	s, known := r.g.number(src)
	if !known {
		return 0, false
	}
	return r.g.next(r.g.frames().tree(s).hop, dst)
}

// Distance implements overlay.MeasuredRoutes.
func (r *Routes) Distance(from, to peer.Name) (int, bool) {
	src, hasSrc := r.g.number(from)
	dst, hasDst := r.g.number(to)
	if !hasSrc || !hasDst {
		return 0, false
	}
	dist := r.g.frames().tree(src).dist[dst]
	return int(max(dist, 0)), dist >= 0
}

// Peers implements overlay.Routes.
func (r *Routes) Peers() (names []peer.Name) {
	for i, dist := range r.g.frames().tree(r.g.self).dist {
		if dist >= 0 {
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
