package topology

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// Messages are routed around the connections that either end lists in Profile.Silent.
//
// Messages have no TTL, and Weave Net forwards them along the shortest path whether it is silent
// or not. The two kinds of peers must therefore never hand a message back and forth. Any peer without
// current details may run Weave Net. See section 5 of docs/protocol/failover.md.

// silentEdges returns the connections that are listed as silent, in both directions.
func (g *Graph) silentEdges() map[pair]bool {
	silent := g.pairs(func(e *Entry) []peer.Name {
		if !e.HasDetails() {
			return nil
		}
		return e.Details.Profile().Silent
	})
	for edge := range silent {
		silent[pair{edge[1], edge[0]}] = true
	}
	return silent
}

// messageHops returns the next hop of unicasts to each peer.
//
// A detour has no silent connection, and a Weave Net peer may only be its last relay, which delivers the
// message directly. The rest of a detour is again a detour, so a message that has entered one arrives.
// A peer without a detour takes the shortest path, like Weave Net.
func (g *Graph) messageHops() []number {
	shortest, silent := g.listed().hop, g.silent()
	if len(silent) == 0 {
		return shortest
	}
	relays := func(p number) bool { return p == g.self || g.entries[p].HasDetails() }
	t := g.searchWith(func(p, q number) bool { return relays(p) && !silent[pair{p, q}] })
	var legacy []number
	for p, dist := range t.dist {
		if dist > 0 && !relays(number(p)) {
			legacy = append(legacy, number(p))
		}
	}
	slices.SortStableFunc(legacy, func(p, q number) int { return int(t.dist[p] - t.dist[q]) })
	for _, p := range legacy {
		for _, q := range g.edges().of(p) {
			if t.hop[q] == nowhere && q != g.self && !silent[pair{p, q}] {
				t.hop[q] = t.hop[p]
			}
		}
	}
	for q, hop := range t.hop {
		if hop == nowhere {
			t.hop[q] = shortest[q]
		}
	}
	return t.hop
}

// broadcastRoutes returns the forest for gossip broadcasts. All peers must compute the same trees, so
// silent connections are avoided only if all peers can do that.
func (g *Graph) broadcastRoutes() *forest {
	all, silent := g.edges().adjacency, g.silent()
	if len(silent) == 0 || slices.ContainsFunc(g.entries, func(e *Entry) bool { return !e.HasDetails() }) {
		return g.newForest(nil, adjacency{})
	}
	return g.newForest(func(p, q number) bool { return !silent[pair{p, q}] }, all)
}

// GossipHop returns the next hop of unicasts to dst.
func (g *Graph) GossipHop(dst peer.Name) (peer.Name, bool) { return g.next(g.unicasts(), dst) }

// BroadcastHops returns the neighbours to which a gossip broadcast from src is forwarded.
func (g *Graph) BroadcastHops(src peer.Name) []peer.Name { return g.broadcasts().branch(src).children }

// BroadcastParent returns the neighbour from which gossip broadcasts from src are expected, or zero.
func (g *Graph) BroadcastParent(src peer.Name) peer.Name { return g.broadcasts().branch(src).parent }

// SameDetours reports whether both graphs have the same silent connections. It may also return false
// because peers have joined or left.
func (g *Graph) SameDetours(other *Graph) bool { return maps.Equal(g.silent(), other.silent()) }
