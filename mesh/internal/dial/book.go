package dial

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// The topology forgets a peer as soon as no connection leads to it. The address book keeps such members, so that
// they can be dialled: the former neighbours by lost.go, and all members by search.go.

const (
	// maxFormer is how many former neighbours are remembered. They stay however long they are away, because
	// they may be running behind a partition.
	maxFormer = 256
	// maxOthers is how many further members are remembered. The nearest members are kept.
	maxOthers = 512
	// horizon is how long those members are remembered. A host that returns later has its own address book.
	horizon = 7 * 24 * time.Hour
)

// A member is an entry of the address book.
type member struct {
	addressbook.Member

	former    bool // it has been a neighbour in this run, and has to be dialled back
	published bool // Addr may be a stranger's; see published.go
	cutOff    bool // the path to the former neighbour had gone down
	left      bool // the former neighbour has called Leave
}

// A book holds members by name. It may still list a member that has returned.
type book map[peer.Name]*member

func (b book) contains(name peer.Name) bool { return b[name] != nil }

// displace records that an address belongs to a peer, and no longer to any other member. All peers behind a
// proxy share its address, so a member stays listed if it has published other addresses.
func (b book) displace(owner peer.Name, addr netip.AddrPort) {
	for name, m := range b {
		if name == owner || m.Addr != addr {
			continue
		}

		m.Addr = netip.AddrPort{}
		if len(m.Published) == 0 {
			delete(b, name)
		}
	}
}

// sorted returns the members that keep accepts, in the given order.
func (b book) sorted(keep func(*member) bool, order func(a, b *member) int) (list []*member) {
	for _, m := range b {
		if keep(m) {
			list = append(list, m)
		}
	}
	slices.SortFunc(list, order)
	return list
}

func isFormer(m *member) bool { return m.former }

func lastLostFirst(a, b *member) int {
	return cmp.Or(b.Lost.Compare(a.Lost), cmp.Compare(a.Name, b.Name))
}

// nearestFirst puts the local site first. The neighbours follow, because they are known to accept connections.
func nearestFirst(a, b *member) int {
	group := func(m *member) int {
		switch {
		case isNear(m):
			return 0
		case m.Neighbour:
			return 1
		}
		return 2
	}
	return cmp.Or(cmp.Compare(group(a), group(b)), cmp.Compare(a.Distance, b.Distance), lastLostFirst(a, b))
}

// trim enforces the limits of the book.
func (b book) trim(now time.Time) {
	if len(b) <= min(maxFormer, maxOthers) {
		return
	}

	b.keepFirst(maxOthers, b.likeliestFirst(func(m *member) bool { return !m.former }, now))
	b.keepFirst(maxFormer, b.sorted(isFormer, lastLostFirst))
}

// likeliestFirst is like sorted with nearestFirst, but ends with the members that were long absent at the given
// time. Hosts are replaced and laptops leave, so the nearest addresses may all belong to members that are gone.
func (b book) likeliestFirst(keep func(*member) bool, at time.Time) []*member {
	var recent, old []*member
	for _, m := range b.sorted(keep, nearestFirst) {
		if m.isLongAbsent(at) {
			old = append(old, m)
		} else {
			recent = append(recent, m)
		}
	}
	return append(recent, old...)
}

// expire removes the members that have been lost for longer than the horizon. A peer that is alone learns
// nothing, and may have a wrong clock. A peer that is adrift needs its neighbours to find its way back.
func (p *Planner) expire(now time.Time) {
	if len(p.conns) == 0 {
		return
	}

	maps.DeleteFunc(p.book, func(_ peer.Name, m *member) bool {
		needed := m.former || (m.Neighbour && p.targets.adrift)
		return !needed && now.Sub(m.Lost) > horizon
	})
}

// keepFirst removes the members of a list, except for its first n members.
func (b book) keepFirst(n int, list []*member) {
	for _, m := range list[min(len(list), n):] {
		delete(b, m.Name)
	}
}

func (m *member) isLongAbsent(now time.Time) bool {
	return !m.Lost.IsZero() && now.Sub(m.Lost) > longAbsence
}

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

// ForgetPeers removes members from the address book. A neighbour that has just called Leave keeps its grace.
func (p *Planner) ForgetPeers(names []peer.Name) {
	for _, name := range names {
		if m := p.book[name]; m != nil && !m.left {
			delete(p.book, name)
			p.Replan()
		}
	}
}

// FoundInstead records that another peer than the expected peer has answered at an address. After a power
// failure, a DHCP server may hand out the addresses of a site in another order.
func (p *Planner) FoundInstead(name peer.Name, addr netip.AddrPort) {
	m := p.book[name]
	if m == nil || m.Addr == addr || slices.Contains(m.Published, addr) {
		return
	}

	kept := m.Published[:min(len(m.Published), maxPublished)]
	m.Published = slices.Concat([]netip.AddrPort{addr}, kept)
}

// AddressBook returns the current members, and the lost members that are worth dialling.
func (p *Planner) AddressBook() addressbook.Book {
	g, now := p.topo.Graph(), time.Now()
	p.place.update(g, p.cfg.Port)

	p.expire(now)

	all := maps.Clone(p.book)
	maps.DeleteFunc(all, func(_ peer.Name, m *member) bool { return m.left })

	for _, e := range g.Entries() {
		if e.Details.Left() {
			delete(all, e.Name)
		}
		p.record(all, g, e, time.Time{})
	}
	all.trim(now)

	// A member counts as present if it may have been shut down together with this host, or is behind the cut.
	presentAt := now
	if p.cutOff.active() && p.cutOff.since.Before(now) {
		presentAt = p.cutOff.since
	}

	b := addressbook.Book{Owner: p.self, Targets: p.Configured(), Unnamed: p.unnamed}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		stored := all[name].Member
		if !all[name].isLongAbsent(presentAt) {
			stored.Lost = time.Time{}
		}
		b.Members = append(b.Members, stored)
	}
	return b
}

// RestoreAddressBook adds the members that a previous run knew. The peer counts as cut off until it has
// found most of them.
func (p *Planner) RestoreAddressBook(b addressbook.Book) {
	now := time.Now()

	servers := 1
	for _, stored := range b.Members {
		m := &member{Member: stored}
		if !m.Leaf && m.Lost.IsZero() {
			servers++
		}

		if m.Lost.IsZero() || m.Lost.After(now) {
			m.Lost = now
		}
		if m.Name != p.self && !p.book.contains(m.Name) {
			p.book[m.Name] = m
		}
	}
	p.book.trim(now)
	p.unnamed = b.Unnamed

	// A hub whose other members are all leaves has to look for them too.
	if len(b.Members)+len(b.Unnamed) > 0 {
		p.cutOff.before = max(servers, 2)
	}
}
