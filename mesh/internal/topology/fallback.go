package topology

import (
	"container/heap"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// fallbackCost is the length of a connection that carries frames only over TCP. It exceeds the length of
// every path over established links, so such a connection is never used as a shortcut.
const fallbackCost = MaxPeers

// FallbackEdges holds, for each peer, the neighbours with which it exchanges frames over TCP.
type FallbackEdges map[peer.Name][]peer.Name

// FallbackEdges returns the connections that both ends list in Profile.Fallbacks. It returns nil unless
// one of them involves a peer to which no established links lead, because they change no route otherwise.
func (g *Graph) FallbackEdges() FallbackEdges {
	var listed FallbackEdges
	for _, e := range g.entries {
		if e.Details.hasFallbacks() {
			if listed == nil {
				listed = FallbackEdges{}
			}
			names := e.Details.Profile().Fallbacks
			slices.Sort(names)
			listed[e.Name] = names
		}
	}
	if listed == nil {
		return nil
	}
	mutual, needed := FallbackEdges{}, false
	for p, names := range listed {
		for _, q := range names {
			if _, ok := slices.BinarySearch(listed[q], p); ok && q != p {
				_, routed := g.FrameHop(q)
				mutual[p], needed = append(mutual[p], q), needed || !routed && q != g.names[g.self]
			}
		}
	}
	if !needed {
		return nil
	}
	return mutual
}

// WithFallbacks returns routes that also use the given edges, or r itself if there are none.
//
// Between peers that established links connect, the routes and broadcast trees stay exactly as they are.
// Peers that know nothing of fallback edges therefore still agree with the others on those routes.
func (r *Routes) WithFallbacks(edges FallbackEdges) overlay.MeasuredRoutes {
	if edges == nil {
		return r
	}
	return &fallbackRoutes{Routes: r, edges: edges, paths: make([]atomic.Pointer[shortestPaths], len(r.g.names))}
}

// fallbackRoutes are shortest paths over established links and fallback edges.
type fallbackRoutes struct {
	*Routes
	edges FallbackEdges
	paths []atomic.Pointer[shortestPaths] // by source; nil until computed
}

// shortestPaths is the tree of shortest paths from one source.
type shortestPaths struct {
	dist     []int32  // -1 for unreachable peers
	hop      []number // the local peer's child that leads to each peer, or nowhere
	children []peer.Name
}

// from returns the tree of a source, or nil if the source is unknown.
func (r *fallbackRoutes) from(name peer.Name) *shortestPaths {
	src, known := r.g.number(name)
	if !known {
		return nil
	}
	t := r.paths[src].Load()
	if t == nil {
		t = r.search(src)
		r.paths[src].Store(t)
	}
	return t
}

// search is Dijkstra's algorithm. It visits peers at the same distance in the order of their names, as walk
// does, so that all peers compute the same tree.
func (r *fallbackRoutes) search(src number) *shortestPaths {
	g, links := r.g, r.g.symmetric()
	t := &shortestPaths{dist: slices.Repeat([]int32{-1}, len(g.names)), hop: slices.Repeat([]number{nowhere}, len(g.names))}
	t.dist[src] = 0
	open := &frontier{{0, src}}
	reach := func(p, q number, cost int32) {
		if d := t.dist[p] + cost; t.dist[q] < 0 || d < t.dist[q] {
			if t.dist[q], t.hop[q] = d, t.hop[p]; p == g.self {
				t.hop[q] = q
			}
			heap.Push(open, visit{d, q})
		}
	}
	for open.Len() > 0 {
		v := heap.Pop(open).(visit)
		if v.dist != t.dist[v.peer] {
			continue
		}
		for _, q := range links.of(v.peer) {
			reach(v.peer, q, 1)
		}
		for _, name := range r.edges[g.names[v.peer]] {
			if q, known := g.number(name); known {
				reach(v.peer, q, fallbackCost)
			}
		}
	}
	for q, hop := range t.hop {
		if hop == number(q) {
			t.children = append(t.children, g.names[q])
		}
	}
	return t
}

// NextHop implements overlay.Routes.
func (r *fallbackRoutes) NextHop(dst peer.Name) (peer.Name, bool) {
	return r.FloodHop(r.g.names[r.g.self], dst)
}

// Flood implements overlay.Routes.
func (r *fallbackRoutes) Flood(src peer.Name) []peer.Name {
	if t := r.from(src); t != nil {
		return t.children
	}
	return nil
}

// FloodHop implements overlay.Routes.
func (r *fallbackRoutes) FloodHop(src, dst peer.Name) (peer.Name, bool) {
	if t := r.from(src); t != nil {
		return r.g.next(t.hop, dst)
	}
	return 0, false
}

// Distance implements overlay.MeasuredRoutes.
func (r *fallbackRoutes) Distance(from, to peer.Name) (int, bool) {
	dst, known := r.g.number(to)
	if t := r.from(from); known && t != nil && t.dist[dst] >= 0 {
		return int(t.dist[dst]), true
	}
	return 0, false
}

// Peers implements overlay.Routes.
func (r *fallbackRoutes) Peers() (names []peer.Name) {
	for i, d := range r.from(r.g.names[r.g.self]).dist {
		if d >= 0 {
			names = append(names, r.g.names[i])
		}
	}
	return names
}

type visit struct {
	dist int32
	peer number
}

// frontier implements [heap.Interface].
type frontier []visit

func (f frontier) Len() int      { return len(f) }
func (f frontier) Swap(i, j int) { f[i], f[j] = f[j], f[i] }
func (f *frontier) Push(v any)   { *f = append(*f, v.(visit)) }

func (f frontier) Less(i, j int) bool {
	return f[i].dist < f[j].dist || f[i].dist == f[j].dist && f[i].peer < f[j].peer
}

func (f *frontier) Pop() (last any) {
	last, *f = (*f)[len(*f)-1], (*f)[:len(*f)-1]
	return last
}
