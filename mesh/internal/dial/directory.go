package dial

import (
	"net/netip"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// A directory tells which peers are members of the mesh, and which addresses they publish. The local
// peer is a member too.
type directory struct {
	self      peer.Name
	isMember  func(instance) bool
	published func(netip.AddrPort) peer.Name // returns 0 if no member publishes the address
	nicknamed func(string) peer.Name         // returns 0 unless exactly one member has the nickname
}

// directory returns the directory for the current topology.
func (p *Planner) directory() directory {
	g := p.topo.Graph()
	self := p.self
	reaches := func(name peer.Name) bool { return name == self || p.connected(name) || g.Reaches(name) }
	return directory{
		self: self,
		isMember: func(i instance) bool {
			if c, ok := p.conns[i.name]; ok {
				return c.UID == i.uid
			}
			e := g.Entry(i.name)
			return e != nil && e.UID == i.uid && reaches(i.name)
		},
		published: func(addr netip.AddrPort) peer.Name {
			name := p.members.addresses(g)[addr]
			if !reaches(name) {
				return 0
			}
			return name
		},
		nicknamed: func(nickname string) peer.Name {
			var found peer.Name
			for _, name := range p.nicknames.peers(g)[nickname] {
				switch {
				case !reaches(name):
				case found != 0:
					return 0
				default:
					found = name
				}
			}
			return found
		},
	}
}

// A memberCache keeps the published addresses of one graph, so that a settled mesh decodes no profiles.
type memberCache struct {
	graph  *topology.Graph
	owners map[netip.AddrPort]peer.Name
}

// addresses returns the peers in g by the addresses that they publish.
func (c *memberCache) addresses(g *topology.Graph) map[netip.AddrPort]peer.Name {
	if c.graph == g {
		return c.owners
	}
	c.graph, c.owners = g, map[netip.AddrPort]peer.Name{}
	for _, e := range g.Entries() {
		for _, addr := range e.Details.Profile().Addrs {
			// Another peer's loopback address may belong to another host.
			if e == g.Own() || !addr.Addr().IsLoopback() {
				c.owners[addr] = e.Name
			}
		}
	}
	return c.owners
}

// A nicknameCache indexes one graph, so that a pass does not search it for each target.
type nicknameCache struct {
	graph *topology.Graph
	names map[string][]peer.Name
}

// peers returns the peers in g by their nicknames.
func (c *nicknameCache) peers(g *topology.Graph) map[string][]peer.Name {
	if c.graph == g {
		return c.names
	}

	c.graph = g
	c.names = make(map[string][]peer.Name, len(g.Entries()))
	for _, e := range g.Entries() {
		c.names[e.Nickname] = append(c.names[e.Nickname], e.Name)
	}
	return c.names
}
