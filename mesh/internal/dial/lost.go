package dial

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxLost is how many former neighbours are remembered.
	maxLost = 256
	// maxLostAttempts is how many former neighbours are dialled at once.
	maxLostAttempts = 8
	// leftGrace is how long a peer that has called Leave is still dialled. It may only be restarting, and
	// the first peer of a mesh has no targets through which it could return.
	leftGrace = 2 * time.Minute
	// Former neighbours that have been missing for longAbsence are dialled only every RetryMax, except for
	// the last recentlyLost of them. If the cause is a partition, any one of them leads back to all others.
	longAbsence  = 10 * time.Minute
	recentlyLost = 2
)

// lostPeers lists former neighbours, most recently lost last. After an outage a host normally finds
// the mesh through its configured targets, but those may have left long ago. It then falls back to
// this list. A peer that vanished stays listed however long it is away, because it may be running behind
// a partition.
type lostPeers []candidate

func (l *lostPeers) add(c candidate, now time.Time) {
	c.lostAt = now
	*l = append(slices.DeleteFunc(*l, func(old candidate) bool { return old.name == c.name }), c)
	if len(*l) > maxLost {
		*l = (*l)[1:]
	}
}

// displace forgets the address of the peers whose address now belongs to c. All peers behind a proxy
// share its address, so a peer stays listed if it has published other addresses.
func (l *lostPeers) displace(c candidate) {
	for i := range *l {
		if old := &(*l)[i]; old.addr == c.addr && old.name != c.name {
			old.addr = netip.AddrPort{}
		}
	}
	*l = slices.DeleteFunc(*l, func(old candidate) bool { return !old.addr.IsValid() && len(old.others) == 0 })
}

func (l *lostPeers) contains(name peer.Name) bool {
	return slices.ContainsFunc(*l, func(c candidate) bool { return c.name == name })
}

// unreachable returns the former neighbours that g has no route to, in random order. It forgets the
// peers that have left for good.
func (l *lostPeers) unreachable(g *topology.Graph, now time.Time) []candidate {
	*l = slices.DeleteFunc(*l, func(c candidate) bool { return c.left && now.Sub(c.lostAt) > leftGrace })
	list := slices.DeleteFunc(slices.Clone(*l), func(c candidate) bool { return g.Reaches(c.name) })
	for i := range len(list) - recentlyLost {
		list[i].rarely = now.Sub(list[i].lostAt) > longAbsence
	}
	shuffle(list)
	return list
}

// lostAddresses returns the addresses at which to dial the unreachable former neighbours.
func (p *Planner) lostAddresses() (list []candidate) {
	for _, c := range p.lost.unreachable(p.topo.Graph(), time.Now()) {
		if c.addr.IsValid() {
			list = append(list, c)
			if len(c.others) == 0 || !p.misleads(c) {
				continue
			}
		}

		for _, addr := range c.others {
			if !p.isOccupied(addr) {
				list = append(list, candidate{name: c.name, addr: addr, published: true, rarely: c.rarely})
			}
		}
	}
	return list
}

// rememberCandidates treats unconnected peers as former neighbours. If all neighbours fail at once, the topology
// forgets these peers, although they are the way back into the mesh.
func (p *Planner) rememberCandidates(g *topology.Graph, names []peer.Name, now time.Time) {
	for _, name := range names {
		if _, forgotten := p.forgotten[name]; forgotten || p.connected(name) {
			continue
		}

		for _, c := range locate(g, name, p.cfg.Port) {
			c.others = p.dialable(g.Entry(name).Details, c.addr)
			p.lost.add(c, now)
		}
	}
}

// PeerRemoved records that the entry of a peer has been removed from the topology.
func (p *Planner) PeerRemoved(e *topology.Entry) {
	p.rememberChannels(e)

	for i := range p.lost {
		if c := &p.lost[i]; c.name == e.Name {
			c.left = e.Details.Left()
		}
	}
}

// redial starts attempts to some former neighbours and adds all of them to known. Unless urgent is
// set, retries back off as usual: if the host still has neighbours, the lost peers have probably
// left the cluster.
func (d *targetSet) redial(lost []candidate, known map[string]bool, urgent bool, now time.Time) (dial []*Target) {
	free := maxLostAttempts
	for _, c := range lost {
		if t := d.targets[c.key()]; t != nil && t.state == targetAttempting {
			free--
		}
	}
	for _, c := range lost {
		key := c.key()
		if known[key] {
			continue
		}
		known[key] = true
		t := d.targets[key]
		if t == nil {
			t = newTarget(key, c, now)
			d.targets[key] = t
		}
		t.lost = true
		if urgent && !c.rarely {
			t.interval = min(t.interval, RetryDirectMax) // there may be no other way back
		}
		if len(dial) < free && d.start(t, now) {
			dial = append(dial, t)
		}
	}
	return dial
}
