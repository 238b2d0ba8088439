package nftacl

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// internet keeps the addresses of [acl.InternetClass]. They are ranges, so they are stored as a
// group on a page, once for each direction and IP version that a subject needs:
//
//	map internet-egress { type nf_proto : classid }   ipv4 : GROUP, ipv6 : GROUP
//
// No subject refers to these groups, so a change of the addresses costs the same with any number
// of subjects.
type internet struct {
	addrs    acl.Spans
	changed  bool             // the groups have outdated addresses
	subjects map[pageKind]int // the number of subjects with entries for the class
	groups   map[pageKind]*group
}

func internetMap(dir acl.Direction) string { return "internet-" + dir.String() }

func kindOf(s acl.Subject) pageKind { return pageKind{nft.IPOf(s.Addr), s.Direction} }

// declare adds the maps to a table that is written from the start.
func (n *internet) declare(b Builder) {
	*n = internet{subjects: map[pageKind]int{}, groups: map[pageKind]*group{}}

	for _, dir := range directions {
		b.Set(nftables.Set{Name: internetMap(dir), KeyType: nftables.TypeNFProto, IsMap: true, DataType: nftables.TypeClassID})
	}
}

// narrowToInternet returns a rule that keeps the priority [matched] only if the packet's peer is
// on the internet.
func narrowToInternet(dir acl.Direction) nft.Expr {
	group := nft.Mapped(internetMap(dir), nft.Meta(expr.MetaKeyNFPROTO, 1))

	// The rule ends early if the map has no group, so it must clear the priority first.
	return slices.Concat(nft.Priority.Is(matched...), unclassified(), nft.SetMeta(expr.MetaKeyPRIORITY, group), toPage())
}

// write adds, replaces and removes groups, so that they match the addresses and the subjects.
func (n *internet) write(b Builder, ps *pages) {
	for _, kind := range pageKinds {
		switch {
		case n.subjects[kind] == 0:
			n.remove(b, kind)
		case n.changed, n.groups[kind] == nil:
			n.remove(b, kind)
			n.add(b, ps, kind)
		}
	}

	n.changed = false
}

func (n *internet) add(b Builder, ps *pages, kind pageKind) {
	var blocks []acl.Block
	for _, s := range n.addrs {
		if nft.IPOf(s.First) == kind.ip {
			blocks = append(blocks, acl.Block{First: s.First, Last: s.Last, Ports: acl.AllPorts})
		}
	}
	if len(blocks) == 0 {
		return
	}

	n.groups[kind] = ps.acquire(kind, blocks)
	b.Add(n.element(kind))
}

func (n *internet) remove(b Builder, kind pageKind) {
	g := n.groups[kind]
	if g == nil {
		return
	}

	b.Delete(n.element(kind))
	g.release()
	delete(n.groups, kind)
}

// element returns the map and the element that lead to a group.
func (n *internet) element(kind pageKind) (string, nftables.SetElement) {
	return internetMap(kind.dir), nftables.SetElement{Key: []byte{byte(kind.ip.Family)}, Val: classKey(n.groups[kind].id)}
}
