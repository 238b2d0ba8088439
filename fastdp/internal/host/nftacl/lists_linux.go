package nftacl

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// Lists keeps the chains of package acl in shared sets, so that a new list adds only elements to the table. A chain
// in the kernel would be expensive, because each new jump makes the kernel validate the whole table.
//
// One map for each direction and IP version leads from a subject and the class of its peer to a group of ranges on a page.
// Class 0 stands for any peer, and leads to the subject's blocks:
//
//	map groups-egress4 { type ipv4_addr . classid : classid }   10.32.0.1 . 0 : BLOCKS, 10.32.0.1 . CLASS : PORTS
//
// The key has the subject instead of its list, because the priority can hold only one result of an earlier lookup. A new
// connection needs at most four lookups in that map, and one lookup in a page after each of them. The last lookup is for
// [acl.InternetClass]. If that class has the packet's port, a further page says whether the peer is a member.
// A connection with the host itself needs one more lookup, for [acl.HostClass].
//
// The chains must have neither tiers nor steps, and all entries for a chain and a class must be in one update.
type Lists struct {
	byID     map[uint32]*list
	pages    pages
	internet internet

	canUntranslate func() bool
}

// NewLists returns the state for [Layout.Lists].
func NewLists() *Lists {
	return &Lists{
		byID: map[uint32]*list{}, pages: pages{byNumber: map[uint32]*page{}, byContent: map[string]*group{}},
		canUntranslate: sync.OnceValue(canUntranslate),
	}
}

// anyPeer is the class under which a subject's blocks are found.
const anyPeer = 0

type list struct {
	blocks   []acl.Block
	ports    map[uint32][]acl.Block            // by class; without addresses
	subjects map[acl.Subject]map[uint32]*group // by class
}

func groupsMap(dir acl.Direction, ip *nft.IP) string {
	return fmt.Sprintf("groups-%s%d", dir, ip.Version)
}

func listChain(dir acl.Direction) string { return "list-" + dir.String() }

func hostChain(dir acl.Direction) string { return "host-" + dir.String() }

// declare adds the maps, and for each direction the chains that return if a subject's list allows the packet.
func (ls *Lists) declare(b Builder) {
	clear(ls.byID)
	ls.pages.reset()
	ls.internet.declare(b)
	b.Set(nftables.Set{Name: pagesMap, KeyType: nftables.TypeClassID, IsMap: true, DataType: nftables.TypeVerdict})
	for _, dir := range directions {
		for _, ip := range versions {
			key := nftables.MustConcatSetType(ip.Addr, nftables.TypeClassID)
			b.Set(nftables.Set{Name: groupsMap(dir, ip), KeyType: key, IsMap: true, DataType: nftables.TypeClassID})
		}
		declareListChains(b, dir)
	}
}

func declareListChains(b Builder, dir acl.Direction) {
	name := listChain(dir)
	b.Chain(name)

	// try sets the priority to matched if the subject's group for a class has the packet.
	try := func(chain string, classify func(*nft.IP) nft.Expr) {
		for _, ip := range versions {
			subject, _ := ends(ip, dir)
			b.Rule(chain, ip.Only(), classify(ip), nft.SetMeta(expr.MetaKeyPRIORITY, nft.Mapped(groupsMap(dir, ip), subject, nft.Priority)), toPage())
		}
	}
	fixed := func(class uint32) func(*nft.IP) nft.Expr {
		return func(*nft.IP) nft.Expr { return nft.SetMeta(expr.MetaKeyPRIORITY, nft.Value(classKey(class)...)) }
	}
	returnIfMatched := slices.Concat(nft.Priority.Is(matched...), unclassified(), nft.Return())

	try(name, fixed(anyPeer))
	b.Rule(name, returnIfMatched)

	for _, g := range groupings {
		try(name, func(ip *nft.IP) nft.Expr { return b.classify(dir, g, ip) })
		b.Rule(name, returnIfMatched)
	}

	// The ports come before the address, so that the lists without this class need no further page.
	try(name, fixed(acl.InternetClass))
	b.Rule(name, narrowToInternet(dir))
	b.Rule(name, returnIfMatched)

	b.Rule(name, nft.Goto(DenyChain(dir)))

	host := hostChain(dir)
	b.Chain(host)
	try(host, fixed(acl.HostClass))
	b.Rule(host, returnIfMatched)
	b.Rule(host, nft.Goto(name))

	if dir == acl.Egress {
		b.Chain(labelForHostChain)
		try(labelForHostChain, fixed(acl.HostClass))
		b.Rule(labelForHostChain, nft.Priority.Is(matched...), nft.SetMeta(expr.MetaKeyPRIORITY, nft.Value(forHost...)), nft.Return())
		b.Rule(labelForHostChain, unclassified())
	}
}

// apply adds the changes of an update's chains, entries and subjects.
func (ls *Lists) apply(b Builder, u acl.Update) {
	for _, s := range u.RemovedSubjects {
		ls.removeSubject(b, s)
	}
	for _, c := range u.RemovedChains {
		delete(ls.byID, c.ID)
	}
	for _, c := range u.AddedChains {
		ls.byID[c.ID] = &list{blocks: c.Blocks, ports: map[uint32][]acl.Block{}, subjects: map[acl.Subject]map[uint32]*group{}}
	}
	ls.addEntries(b, u.AddedEntries)
	// The order decides about the pages of the groups, which should be the same after each restart.
	for _, s := range slices.SortedFunc(slices.Values(u.AddedSubjects), func(x, y acl.Subject) int { return x.Addr.Compare(y.Addr) }) {
		ls.addSubject(b, s)
	}

	if u.Internet != nil {
		ls.internet.addrs = *u.Internet
		ls.internet.changed = true
	}
	ls.internet.write(b, &ls.pages)
	ls.pages.write(b)
}

func (ls *Lists) addEntries(b Builder, entries []acl.Entry) {
	type place struct{ chain, class uint32 }
	added := map[place][]acl.Block{}
	for _, e := range entries {
		at := place{e.Chain, e.Class}
		added[at] = append(added[at], acl.Block{Ports: e.Ports})
	}
	for at, ports := range added {
		l := ls.byID[at.chain]
		l.ports[at.class] = ports
		for s := range l.subjects {
			ls.link(b, s, at.class, ls.pages.acquire(pageKind{}, ports))
		}
	}
}

func (ls *Lists) addSubject(b Builder, s acl.Subject) {
	l, ip := ls.byID[s.Chain], nft.IPOf(s.Addr)
	l.subjects[s] = map[uint32]*group{}
	blocks := slices.DeleteFunc(slices.Clone(l.blocks), func(block acl.Block) bool { return nft.IPOf(block.First) != ip })
	if len(blocks) > 0 {
		ls.link(b, s, anyPeer, ls.pages.acquire(kindOf(s), blocks))
	}
	for _, class := range slices.Sorted(maps.Keys(l.ports)) {
		ls.link(b, s, class, ls.pages.acquire(pageKind{}, l.ports[class]))
	}
	markSubject(s, b.Add)
}

// link makes a group decide about the connections between a subject and a class.
func (ls *Lists) link(b Builder, s acl.Subject, class uint32, g *group) {
	ls.byID[s.Chain].subjects[s][class] = g
	b.Add(groupElement(s, class, g))
	if class == acl.InternetClass {
		ls.internet.subjects[kindOf(s)]++
	}
}

func (ls *Lists) removeSubject(b Builder, s acl.Subject) {
	l := ls.byID[s.Chain]
	for class, g := range l.subjects[s] {
		b.Delete(groupElement(s, class, g))
		g.release()
		if class == acl.InternetClass {
			ls.internet.subjects[kindOf(s)]--
		}
	}
	delete(l.subjects, s)
	markSubject(s, b.Delete)
}

func groupElement(s acl.Subject, class uint32, g *group) (string, nftables.SetElement) {
	return groupsMap(s.Direction, nft.IPOf(s.Addr)), nftables.SetElement{Key: nft.Key(s.Addr.AsSlice(), classKey(class)), Val: classKey(g.id)}
}
