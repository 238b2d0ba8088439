package topology

import (
	"math"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// countDestinations returns the number of destinations that are routed via each neighbour.
func (g *Graph) countDestinations() map[number]int {
	count := map[number]int{}
	for _, hop := range g.unicasts() {
		if hop != nowhere {
			count[hop]++
		}
	}
	return count
}

// weights returns all neighbours but except and the leaves, the number of destinations routed via each, and the
// number of reachable peers.
func (g *Graph) weights(except peer.Name) (names []peer.Name, weight []int, size int) {
	count := g.destinations()
	size = 1 // the local peer
	hops := make([]number, 0, len(count))
	for hop, n := range count {
		size += n
		if g.names[hop] != except && !g.IsLeaf(g.names[hop]) {
			hops = append(hops, hop)
		}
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
