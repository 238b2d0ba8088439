package nftacl

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"math/big"
	"math/bits"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// Ranges of addresses and ports need interval sets. The kernel copies such a set in each transaction that changes it, and
// needs time in proportion to its size for each lookup and each deleted element. One set for all lists would therefore
// make every workload pay for the lists of the others, and one set for each list would need a chain for each list.
// The ranges are instead packed into pages of limited size. A page is a set with the chain that looks it up:
//
//	map pages { type classid : verdict }                                          1:0 : jump page1
//	set page1 { type classid . ipv4_addr . inet_proto . inet_service }            1:4b2 . 10.0.0.0/8 . tcp . 80-90
//
// Elements are never deleted from a page. The whole page is deleted when no subject uses any of its groups.

const (
	pagesMap = "pages"
	// pageCapacity limits the weight of a page, unless it has only one group. With this weight, the kernel's
	// lookup tables have a row of 64 bytes for each value of a key's byte.
	pageCapacity = 512
	// slotBits is the number of low bits in the ID of a group. The other bits are the number of its page.
	slotBits = 12
	slotMask = 1<<slotBits - 1
)

// matched is the priority with which the chain of a page returns if the group has the packet.
var matched = []byte{0xff, 0xfe, 0xfe, 0xff}

// A pageKind says which of a packet's addresses a page looks up. The zero value looks up only the protocol and the port.
type pageKind struct {
	ip  *nft.IP
	dir acl.Direction
}

var pageKinds = []pageKind{{}, {nft.IPv4, acl.Ingress}, {nft.IPv4, acl.Egress}, {nft.IPv6, acl.Ingress}, {nft.IPv6, acl.Egress}}

// A group is a list of blocks, or of port ranges. All subjects that need the same ranges share the group.
type group struct {
	id      uint32
	page    *page
	content string // its key in pages.byContent
	blocks  []acl.Block
}

type page struct {
	number  uint32
	kind    pageKind
	groups  []*group
	weight  int // of the groups
	users   int // of the groups
	written int // how many of the groups the kernel has
}

// pages holds the pages of a table.
type pages struct {
	byNumber  map[uint32]*page
	byContent map[string]*group
}

// acquire returns the group for some blocks, and counts a user. The addresses are invalid for the zero kind.
func (ps *pages) acquire(kind pageKind, blocks []acl.Block) *group {
	content := contentOf(kind, blocks)
	g := ps.byContent[content]
	if g == nil {
		g = &group{content: content, blocks: blocks}
		ps.place(kind, g)
		ps.byContent[content] = g
	}
	g.page.users++
	return g
}

func (g *group) release() { g.page.users-- }

func contentOf(kind pageKind, blocks []acl.Block) string {
	b := []byte{byte(slices.Index(pageKinds, kind))}
	for _, block := range blocks {
		b = append(b, block.First.AsSlice()...)
		b = append(b, block.Last.AsSlice()...)
		b = append(b, byte(block.Ports.Protocol))
		b = binary.BigEndian.AppendUint16(b, block.Ports.First)
		b = binary.BigEndian.AppendUint16(b, block.Ports.Last)
	}
	return string(b)
}

// place puts a new group on the first page of its kind that has room.
//
// The page numbers of a kind do not depend on the other kinds, and the slot is a hash of the content. A restart
// therefore gives most groups the IDs that they have in the kernel, and hardly ever the ID of another group.
func (ps *pages) place(kind pageKind, g *group) {
	weight := weightOf(g.blocks)
	for number := uint32(slices.Index(pageKinds, kind)); g.page == nil; number += uint32(len(pageKinds)) {
		switch p := ps.byNumber[number]; {
		case p == nil:
			g.page = &page{number: number, kind: kind}
			ps.byNumber[number] = g.page
		case p.weight+weight <= pageCapacity:
			g.page = p
		}
	}
	hash := fnv.New32a()
	hash.Write([]byte(g.content))
	for slot := hash.Sum32(); ; slot++ {
		g.id = g.page.number<<slotBits | slot&slotMask
		if !slices.ContainsFunc(g.page.groups, func(other *group) bool { return other.id == g.id }) {
			break
		}
	}
	g.page.groups = append(g.page.groups, g)
	g.page.weight += weight
}

// weightOf estimates the room that blocks need in the kernel, which splits each range into prefixes.
func weightOf(blocks []acl.Block) (weight int) {
	for _, block := range blocks {
		ports := bits.OnesCount(uint(block.Ports.Last-block.Ports.First) + 1)
		for first, last := range nft.Ranges(block.First, block.Last) {
			weight += max(ports, prefixesIn(first, last))
		}
	}
	return weight
}

// prefixesIn returns a lower bound for the number of prefixes that make up a range of addresses.
func prefixesIn(first, last netip.Addr) (n int) {
	size := new(big.Int).SetBytes(last.AsSlice())
	size.Sub(size, new(big.Int).SetBytes(first.AsSlice()))
	size.Add(size, big.NewInt(1))
	for _, word := range size.Bits() {
		n += bits.OnesCount(uint(word))
	}
	return n
}

// reset prepares for a table that is written from the start. The groups keep their IDs.
func (ps *pages) reset() {
	for _, p := range ps.byNumber {
		p.users, p.written = 0, 0
	}
}

// write adds the new pages and groups to a transaction, and removes the pages without users.
func (ps *pages) write(b Builder) {
	for _, p := range ps.byNumber {
		if p.users > 0 {
			p.write(b)
			continue
		}
		if p.written > 0 {
			b.Delete(pagesMap, nftables.SetElement{Key: classKey(p.number << slotBits)})
			b.DeleteChain(p.name())
			b.DeleteSet(p.name())
		}
		for _, g := range p.groups {
			delete(ps.byContent, g.content)
		}
		delete(ps.byNumber, p.number)
	}
}

func (p *page) name() string { return fmt.Sprint("page", p.number) }

func (p *page) write(b Builder) {
	if p.written == 0 {
		p.declare(b)
	}
	for _, g := range p.groups[p.written:] {
		id := classKey(g.id)
		for _, block := range g.blocks {
			for first, last := range nft.Ranges(block.First, block.Last) {
				b.Add(p.name(), ranged(slices.Concat(id, first.AsSlice()), slices.Concat(id, last.AsSlice()), block.Ports))
			}
		}
	}
	p.written = len(p.groups)
}

// declare adds the set and the chain of a page.
func (p *page) declare(b Builder) {
	name, ips := p.name(), versions
	types, key := []nftables.SetDatatype{nftables.TypeClassID}, []nft.Field{nft.Priority}
	if ip := p.kind.ip; ip != nil {
		ips = []*nft.IP{ip}
		types, key = append(types, ip.Addr), append(key, other(ip, p.kind.dir))
	}
	b.Set(nftables.Set{Name: name, KeyType: withPorts(types...), Interval: true, Concatenation: true})
	b.Chain(name)
	for _, ip := range ips {
		b.lookUp(name, ip, nil, name, key, nft.SetMeta(expr.MetaKeyPRIORITY, nft.Value(matched...)), nft.Return())
	}
	b.Add(pagesMap, nftables.SetElement{Key: classKey(p.number << slotBits), VerdictData: &expr.Verdict{Kind: expr.VerdictJump, Chain: name}})
}

// toPage calls the page of the group whose ID is the packet's priority.
func toPage() nft.Expr {
	return nft.Dispatch(pagesMap, nft.Priority.Masked(classKey(^uint32(slotMask))...))
}
