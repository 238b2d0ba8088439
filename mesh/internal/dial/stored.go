package dial

import (
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/mesh/peer"
)

// This file carries the address book from one run to the next.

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

	b := addressbook.Book{Owner: p.self, Targets: p.ConfiguredAddresses(), Unnamed: p.unnamed}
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
