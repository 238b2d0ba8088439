package dial

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// This file fills the address book from the topology and from connections.

// describe returns the entry for a peer. seen lists the addresses at which connections to the peer were
// observed, and its first address is dialled.
func (p *Planner) describe(name peer.Name, details topology.Details, seen []candidate) *member {
	m := &member{Member: addressbook.Member{Name: name, Leaf: details.Leaf(), Legacy: !details.SupportsPAKE()}}
	if len(seen) > 0 {
		m.Addr = seen[0].addr
	}

	m.Published = p.dialable(details, m.Addr)
	m.Distance = p.place.distance(placeOf(details, seen))
	return m
}

// describeNeighbour returns the entry for the peer at the other end of a connection.
func (p *Planner) describeNeighbour(c Conn) *member {
	g, details := p.topo.Graph(), c.Details
	if e := p.topo.Entry(c.Name); e != nil {
		details = cmp.Or(e.Details, details)
	}

	seen := []candidate{p.listener(c)}
	if g.Entry(c.Name) != nil {
		seen = append(seen, locate(g, c.Name, p.cfg.Port)...)
	}

	m := p.describe(c.Name, details, seen)
	m.Neighbour = true
	m.published = c.Published
	return m
}

// record adds a peer of g to b, unless the peer must not be dialled. lost is zero for a current member.
func (p *Planner) record(b book, g *topology.Graph, e *topology.Entry, lost time.Time) {
	_, forgotten := p.forgotten[e.Name]
	if forgotten || e.Name == p.self || e.Details.Left() || e.Version == 0 {
		return
	}

	var m *member
	if c, connected := p.conns[e.Name]; connected {
		m = p.describeNeighbour(c)
	} else {
		m = p.describe(e.Name, e.Details, locate(g, e.Name, p.cfg.Port))
	}

	// The neighbours of a peer that has vanished no longer list its address, but an earlier entry may have it.
	if old := b[e.Name]; old != nil && !m.Addr.IsValid() {
		m.Addr = old.Addr
		m.Published = p.dialable(e.Details, old.Addr)
		m.Distance = old.Distance
	}

	// A leaf is sought only at the local site, so its NAT address would only cause traffic on the uplink.
	behindNAT := len(m.Published) > 0 && !slices.Contains(e.Details.Profile().Addrs, m.Addr)
	if m.Leaf && !m.Neighbour && behindNAT {
		m.Addr = netip.AddrPort{}
	}

	m.Lost = lost
	if m.Addr.IsValid() || len(m.Published) > 0 {
		b[e.Name] = m
	}
}

// remember adds peers of g to the address book.
func (p *Planner) remember(g *topology.Graph, entries []*topology.Entry, now time.Time) {
	p.place.update(g, p.cfg.Port)

	for _, e := range entries {
		old := p.book[e.Name]
		p.record(p.book, g, e, now)
		if old != nil && old.former {
			p.book[e.Name] = old.updatedFrom(p.book[e.Name])
		}
	}
	p.book.trim(now)
}

// updatedFrom returns the entry of a former neighbour, with the addresses of a later entry. The address of the
// connection stays, because it is known to have worked.
func (m *member) updatedFrom(later *member) *member {
	if later == m {
		return m
	}

	m.Published = slices.Clone(later.Published)
	if later.Addr.IsValid() {
		m.Published = append(m.Published, later.Addr)
	}
	m.Published = slices.DeleteFunc(m.Published, func(a netip.AddrPort) bool { return a == m.Addr })
	m.left = false

	// The connection may have been closed as surplus long ago, while the peer stayed a member until now.
	m.cutOff = m.cutOff && !m.isLongAbsent(later.Lost)
	m.Lost = later.Lost
	return m
}

// PeersRemoved records that entries have been removed from the topology. g is the last graph that has them.
func (p *Planner) PeersRemoved(g *topology.Graph, gone []*topology.Entry) {
	now := time.Now()
	p.remember(g, gone, now)

	for _, e := range gone {
		p.rememberChannels(e)

		switch m := p.book[e.Name]; {
		case m == nil:
		case m.former:
			m.left = e.Details.Left()
		case e.Details.Left():
			delete(p.book, e.Name)
		}
	}
}
