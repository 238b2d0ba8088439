package dial

import (
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// In a small mesh, a peer connects to all other peers. In a mesh that exceeds Config.FullMesh or the
// connection limit, it connects to its successors on the rings of package topology. A connection is
// closed by the peer that dialled it, so the two ends need not agree on which connections are wanted.

const (
	// MinConnLimit is the lowest usable connection limit. With fewer connections per peer, a new peer
	// might not find a neighbour that can spare one.
	MinConnLimit = 3
	// toleratedConns is how many connections a peer of a sparse mesh may have before surplus connections
	// are closed. Closing a connection costs as many updates as opening it, so a few may stay.
	toleratedConns = 2*topology.Rings + 4
	// growthStep is the share of the peers, one in so many, whose arrival counts as growth. Fewer new
	// peers hardly change anybody's successors.
	growthStep = 16
)

// sizeHistory records how the size of the mesh has changed.
type sizeHistory struct {
	stepSize int       // after the last step of growth, or after peers have left
	grownAt  time.Time // of the last step of growth
	shrunkAt time.Time // when the size last fell to Config.FullMesh
	large    bool      // the size exceeds Config.FullMesh
}

// KeepFullMesh turns Config.FullMesh off. It must be called before Start.
func (p *Planner) KeepFullMesh() { p.cfg.FullMesh = -1 }

// Observe follows the size of the mesh. It must be called before the results of Sparse or GrowingUntil
// are used for a changed topology.
func (p *Planner) Observe(now time.Time) {
	h, size := &p.history, p.topo.Size()
	if size > h.stepSize+h.stepSize/growthStep {
		h.stepSize, h.grownAt = size, now
	}
	h.stepSize = min(h.stepSize, size)
	switch {
	case p.cfg.FullMesh > 0 && size > p.cfg.FullMesh:
		h.large = true
	case h.large:
		h.large, h.shrunkAt = false, now
	}
}

// Sparse reports whether the mesh exceeds Config.FullMesh, or did so less than fullDelay ago.
func (p *Planner) Sparse() bool {
	return p.history.large || time.Since(p.history.shrunkAt) < fullDelay
}

// GrowingUntil returns when the topology can be taken as complete, unless it grows further. Until
// then, successors would soon be superseded, and peers may look unreachable only because their
// neighbours' entries are still on the way.
func (p *Planner) GrowingUntil() time.Time {
	at, lag := p.history.grownAt, p.cfg.Lag()
	switch {
	case p.topo.Incomplete():
		return at.Add(entryTimeout(lag))
	case p.partial():
		return at.Add(growthPause(p.topo.Size()) + 3*lag)
	default:
		return time.Time{}
	}
}

// overLimit reports whether the connection limit rules out a full mesh.
func (p *Planner) overLimit() bool { return p.cfg.ConnLimit > 0 && p.topo.Size()-1 > p.cfg.ConnLimit }

// partial reports whether the local peer connects only to some of the peers.
func (p *Planner) partial() bool { return p.Sparse() || p.overLimit() }

// rings returns how many rings the local peer uses, which is also its number of outbound connections.
func (p *Planner) rings() int {
	if p.cfg.ConnLimit <= 0 {
		return topology.Rings
	}
	return min(topology.Rings, (p.cfg.ConnLimit+1)/2)
}

// successors returns the candidates for outbound connections: the successor on each ring, then the
// second successor on each ring, and so on. A peer may appear more than once.
func (p *Planner) successors(g *topology.Graph) (names []peer.Name) {
	for depth := range g.Ring(0).Successors {
		for ring := range p.rings() {
			names = append(names, g.Ring(ring).Successors[depth])
		}
	}
	return names
}

// Adjacent returns the peers next to the local peer on the rings that fit into the connection limit.
func (p *Planner) Adjacent() (names []peer.Name) {
	for ring := range p.rings() {
		if at := p.topo.Graph().Ring(ring); len(at.Successors) > 0 && p.fits(ring) {
			names = append(names, at.Predecessor, at.Successors[0])
		}
	}
	return names
}

// fits reports whether the connection limit leaves room for both connections of a ring.
func (p *Planner) fits(ring int) bool {
	return p.cfg.ConnLimit <= 0 || ring < min(p.rings(), p.cfg.ConnLimit/2)
}

// chooseNeighbours returns the peers that the local peer should be connected to in a partial mesh, and
// the addresses of the peers among them that are not connected yet. A successor that cannot be reached
// is retried with the usual backoff, and the next candidate stands in for it.
func (p *Planner) chooseNeighbours() (wanted []peer.Name, missing []candidate) {
	g, limit := p.topo.Graph(), p.cfg.ConnLimit
	found := 0
	for i, name := range p.successors(g) {
		if found == p.rings() {
			break
		}
		if p.connected(name) {
			wanted, found = append(wanted, name), found+1
			continue
		}
		// Only the rings that fit into the limit may displace other connections. Otherwise peers would
		// displace each other forever.
		if !p.fits(i) && max(len(p.conns), g.Degree(name)) >= limit {
			continue
		}
		addrs := p.withPublished(locate(g, name, p.cfg.Port))
		wanted, missing = append(wanted, name), append(missing, addrs...)
		if slices.ContainsFunc(addrs, p.promising) {
			found++
		}
	}
	if !p.overLimit() && p.topo.HasFullMeshPeers() {
		for _, e := range g.Entries() {
			// A peer of a full mesh needs a connection for its direct path, and may be unable to dial this peer.
			if e.Conns != "" && !e.Details.Sparse() && !p.connected(e.Name) && !g.IsLeaf(e.Name) {
				for _, c := range p.withPublished(locate(g, e.Name, p.cfg.Port)) {
					c.wait = yieldDelay(p.topo.Size())
					wanted, missing = append(wanted, e.Name), append(missing, c)
				}
			}
		}
	}
	return wanted, missing
}

// promising reports whether an address may still lead to its peer.
func (p *Planner) promising(c candidate) bool {
	if c.published && p.isOccupied(c.addr) {
		return false
	}
	if t := p.targets.targets[c.addr.String()]; t != nil && t.Direct {
		c.published = false // only the configured target is dialled
	}
	return p.targets.promising(c)
}

// retireSurplus closes the outbound connections that a sparse mesh does not need, such as connections
// to entry points and former successors, if either end has too many.
func (p *Planner) retireSurplus(wanted []peer.Name) {
	g := p.topo.Graph()
	wanted = append(wanted, p.Adjacent()...)
	for name, c := range p.conns {
		e := g.Entry(name)
		if c.Outbound && e != nil && e.Details.Sparse() && !slices.Contains(wanted, name) &&
			max(len(p.conns), e.Conns.Len()) > toleratedConns && g.Redundant(name, p.connected) {
			p.Retire(name)
		}
	}
}
