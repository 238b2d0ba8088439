package dial

import (
	"slices"

	"github.com/overweave/overweave/mesh/internal/topology"
)

// LeafConns is the number of connections that a leaf keeps. With a single connection, the leaf would be
// unreachable for up to a minute after its neighbour has lost power.
const LeafConns = 2

// Relays returns the number of neighbours that are not leaves. Only these neighbours lead anywhere.
func (p *Planner) Relays() (n int) {
	for _, c := range p.conns {
		if !c.Details.Leaf() {
			n++
		}
	}
	return n
}

// leafIsDone reports whether a leaf has its connections, and has tried each configured target once. A new
// target may lead to another mesh.
func (p *Planner) leafIsDone() bool {
	pending := func(target string) bool { return p.Outcome(target).Pending }
	return p.atLimit() && !slices.ContainsFunc(p.Configured(), pending)
}

// discoverForLeaf adds the addresses at which a leaf may get its missing connection. Its successors on the
// rings spread many leaves over all other peers.
func (p *Planner) discoverForLeaf(s *situation) {
	g := p.topo.Graph()
	p.targets.identify(g)
	s.entryPoints = true
	if p.atLimit() || s.paused || p.targets.awaitsConfigured() {
		return
	}

	for _, name := range g.Ring(0).Successors {
		if p.connected(name) {
			continue
		}

		addrs := p.withPublished(locate(g, name, p.cfg.Port))
		s.learned = append(s.learned, addrs...)
		if slices.ContainsFunc(addrs, p.promising) {
			break
		}
	}

	observed, published := p.targets.attempting()
	s.want = topology.RingDepth - observed
	s.wantPublished = maxPublishedAttempts - published
}

// awaitsConfigured reports whether a configured address is being dialled for the first time. A leaf prefers
// such an address, because its operator knows which peers are near.
func (d *targetSet) awaitsConfigured() bool {
	for _, t := range d.targets {
		if t.Direct && t.state == targetAttempting && !t.tried {
			return true
		}
	}
	return false
}

// suspendAll stops all dialling and all lookups until the next pass.
func (d *targetSet) suspendAll() {
	for _, t := range d.targets {
		t.suspend()
	}
}
