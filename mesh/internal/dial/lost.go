package dial

import (
	"slices"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// maxLost is how many former neighbours are remembered.
const maxLost = 256

// lostPeers lists former neighbours, most recently lost last. After an outage a host normally finds
// the mesh through its configured targets, but those may have left long ago. It then falls back to
// this list.
type lostPeers []candidate

func (l *lostPeers) add(c candidate) {
	*l = append(slices.DeleteFunc(*l, func(old candidate) bool { return old.name == c.name }), c)
	if len(*l) > maxLost {
		*l = (*l)[1:]
	}
}

// displace forgets the peers whose address now belongs to c.
func (l *lostPeers) displace(c candidate) {
	*l = slices.DeleteFunc(*l, func(old candidate) bool { return old.addr == c.addr && old.name != c.name })
}

func (l *lostPeers) contains(name peer.Name) bool {
	return slices.ContainsFunc(*l, func(c candidate) bool { return c.name == name })
}

// unreachable returns the former neighbours that g has no route to, in random order.
func (l *lostPeers) unreachable(g *topology.Graph) []candidate {
	list := slices.DeleteFunc(slices.Clone(*l), func(c candidate) bool { return g.Reaches(c.name) })
	shuffle(list)
	return list
}
