package gossiptest

import (
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// leafRounds is the number of gossip intervals between two rounds of anti-entropy on a leaf.
	leafRounds = 10
	// leafDelay is the longest time for which a mesh.Router holds back data for a leaf.
	leafDelay = 15 * time.Second
)

// isLeaf reports whether a peer is a leaf, as far as the node knows. The caller holds bus.mu.
func (n *Node) isLeaf(name peer.Name) bool {
	if name == n.self.Name {
		return n.self.Leaf
	}

	s := n.view[name]
	return s != nil && s.member.Leaf
}

// roundTargets selects the neighbours for a round of anti-entropy. Leaves have their own rounds, so they are
// selected only by a leaf without other neighbours. The caller holds bus.mu.
func (c *channel) roundTargets() []peer.Name {
	others := slices.DeleteFunc(c.neighbours(), c.node.isLeaf)
	if len(others) == 0 && c.node.self.Leaf {
		return c.someNeighbours()
	}
	return c.some(others)
}

// leafRound exchanges states in both directions between a leaf and a few neighbours. The caller holds bus.mu.
func (c *channel) leafRound() {
	targets := c.roundTargets()
	c.sendState(func() []peer.Name { return targets })
	for _, name := range targets {
		c.fetchState(name)
	}
}
