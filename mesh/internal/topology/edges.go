package topology

import (
	"slices"
	"sync"

	"github.com/overweave/overweave/mesh/peer"
)

// edges are the edges of a graph.
type edges struct {
	adjacency
	established []bool // for each edge
	partial     bool   // some connections lead to unknown peers and were left out
}

// connect computes the edges, copying them from the base graph for entries that have not changed.
func (g *Graph) connect() *edges {
	prev := g.base.Load()
	if prev == nil || prev.edges().partial {
		prev = &Graph{}
	}
	size := 0
	for _, e := range g.entries {
		size += len(e.Conns) / UsualConnSize
	}
	list := &edges{
		adjacency:   adjacency{start: make([]int32, 1, len(g.names)+1), to: make([]number, 0, size)},
		established: make([]bool, 0, size),
	}
	now := prev.renumbered(g.names) // nil if all numbers are as in prev
	var scratch []number
	old := 0
	for i, e := range g.entries {
		for old < len(prev.names) && prev.names[old] < g.names[i] {
			old++
		}
		if old < len(prev.names) && prev.entries[old] == e {
			list.copy(prev.edges(), number(old), now)
		} else {
			scratch = list.read(g, e, scratch[:0])
		}
		list.start = append(list.start, int32(len(list.to)))
	}
	g.base.Store(g)
	return list
}

// renumbered maps the peer numbers of g to their positions in names, or to nowhere for peers that
// are missing there. It returns nil if the numbering is unchanged.
func (g *Graph) renumbered(names []peer.Name) []number {
	if slices.Equal(g.names, names) {
		return nil
	}
	now := make([]number, len(g.names))
	i := 0
	for old, name := range g.names {
		for i < len(names) && names[i] < name {
			i++
		}
		now[old] = nowhere
		if i < len(names) && names[i] == name {
			now[old] = number(i)
		}
	}
	return now
}

// copy appends the edges that peer p had in prev, renumbered through now.
func (l *edges) copy(prev *edges, p number, now []number) {
	from, end := prev.start[p], prev.start[p+1]
	if now == nil {
		l.to, l.established = append(l.to, prev.to[from:end]...), append(l.established, prev.established[from:end]...)
		return
	}
	to, established := l.to, l.established // locals avoid a write barrier per edge
	for i, old := range prev.to[from:end] {
		if q := now[old]; q != nowhere {
			to, established = append(to, q), append(established, prev.established[int(from)+i])
		} else {
			l.partial = true
		}
	}
	l.to, l.established = to, established
}

// read appends the edges that an entry lists. If it lists a peer twice, the edge is established only if both are.
func (l *edges) read(g *Graph, e *Entry, scratch []number) []number {
	for rest := e.Conns; len(rest) > 0; {
		c, next, ok := nextConn(rest)
		if !ok {
			break
		}
		rest = next
		q, known := g.number(c.Remote)
		if !known {
			l.partial = true
			continue
		}
		q <<= 1 // fits, because there are at most MaxPeers
		if c.Established {
			q |= 1
		}
		scratch = append(scratch, q)
	}
	slices.Sort(scratch)
	for i, q := range scratch {
		if i == 0 || scratch[i-1]>>1 != q>>1 {
			l.to, l.established = append(l.to, q>>1), append(l.established, q&1 != 0)
		}
	}
	return scratch
}

// buildGraph builds a graph from entries that are sorted by name, as leaves are. prev is the previous graph, or nil.
func buildGraph(self peer.Name, names []peer.Name, entries []*Entry, leaves []peer.Name, prev *Graph) *Graph {
	g := &Graph{names: names, entries: entries, leaves: leaves}
	g.self, _ = g.number(self)
	if prev != nil {
		g.base.Store(prev.base.Load())
	}
	samePeers := prev != nil && slices.Equal(names, prev.names)
	if samePeers && slices.Equal(leaves, prev.leaves) {
		g.places = prev.places
	} else {
		g.places = sync.OnceValue(func() [Rings]RingPlace { return findPlaces(self, withoutLeaves(names, leaves)) })
	}
	// Suspicions and metadata change only the details of entries.
	if samePeers && slices.EqualFunc(entries, prev.entries, func(a, b *Entry) bool { return a == b || a.Conns == b.Conns }) {
		g.edges, g.listed = prev.edges, prev.listed
	} else {
		g.edges = sync.OnceValue(g.connect)
		g.listed = sync.OnceValue(func() *tree { return g.searchWith(nil) })
	}
	g.silent = sync.OnceValue(g.silentEdges)
	g.fallbacks = sync.OnceValue(g.fallbackEdges)
	g.unicasts = sync.OnceValue(g.messageHops)
	g.destinations = sync.OnceValue(g.countDestinations)
	g.filters = sync.OnceValue(g.readFilters)
	g.broadcasts = sync.OnceValue(g.broadcastRoutes)
	g.frames = sync.OnceValue(g.frameRoutes)
	return g
}
