package topology

import (
	"math"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// broadcast returns the local peer's children in the broadcast tree of src. Concurrent callers may
// each compute the result, which is cheaper than making them wait.
func (g *Graph) broadcast(sets floods, adj adjacency, src peer.Name) []peer.Name {
	s, known := g.number(src)
	if !known {
		return nil
	}
	if set := sets[s].Load(); set != nil {
		return *set
	}
	set := g.broadcastSet(adj, s)
	sets[s].Store(&set)
	return set
}

func (g *Graph) broadcastSet(adj adjacency, src number) (set []peer.Name) {
	w := newWalk(adj)
	if !w.run(src, g.self) {
		return nil
	}
	for _, q := range adj.of(g.self) {
		if !w.reached[q] {
			set = append(set, g.names[q])
		}
	}
	return set
}

// BroadcastHops returns the neighbours to which a gossip broadcast from src is forwarded.
func (g *Graph) BroadcastHops(src peer.Name) []peer.Name {
	return g.broadcast(g.floodAll(), g.edges().adjacency, src)
}

// weights returns all neighbours but except, the number of destinations routed via each, and the
// number of reachable peers.
func (g *Graph) weights(except peer.Name) (names []peer.Name, weight []int, size int) {
	count := map[number]int{}
	for dst, hop := range g.unicastAll() {
		if hop == nowhere {
			continue
		}
		size++
		if number(dst) != g.self && g.names[hop] != except {
			count[hop]++
		}
	}
	hops := make([]number, 0, len(count))
	for hop := range count {
		hops = append(hops, hop)
	}
	slices.Sort(hops)
	for _, hop := range hops {
		names = append(names, g.names[hop])
		weight = append(weight, count[hop])
	}
	return names, weight, size
}

// neighbourCount returns how many of the candidates receive gossip in a mesh of size peers (section
// 5.5).
func neighbourCount(size, candidates int) int {
	if size < 1 {
		return 0
	}
	return int(math.Min(2*math.Log2(float64(size)), float64(candidates)))
}

// GossipTargets picks random neighbours to gossip with, leaving out except. A neighbour's weight is
// the number of destinations routed via it. random must return a number in [0, n).
func (g *Graph) GossipTargets(except peer.Name, random func(n int) int) []peer.Name {
	names, weight, size := g.weights(except)
	total := 0
	for _, w := range weight {
		total += w
	}
	count := neighbourCount(size, len(names))
	if count == len(names) {
		return names
	}
	chosen := make([]peer.Name, 0, count)
	for range count {
		at := random(total)
		i := 0
		for ; at >= weight[i]; i++ {
			at -= weight[i]
		}
		chosen = append(chosen, names[i])
		total -= weight[i]
		weight[i] = 0
	}
	return chosen
}
