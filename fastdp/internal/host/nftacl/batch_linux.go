package nftacl

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// Without [Layout.Lists], the table has, for each IP version and direction, a map from the subjects to their chains. For each IP version and
// grouping, it has a map from the peers to their classes. A chain has a set for its entries, and a set for the blocks
// of each IP version:
//
//	map egress4   { type ipv4_addr : classid }   10.32.0.1 : 0:7
//	map by-id     { type classid : verdict }     0:7 : jump chain7
//	map names4    { type ipv4_addr : classid }   10.32.0.2 : 0:c
//	set classes7  { type classid . inet_proto . inet_service }     0:c . tcp . 80-90
//	set blocks7-4 { type ipv4_addr . inet_proto . inet_service }
//
// A subject leads to its chain in two steps, because each new jump makes the kernel validate the whole table. That takes
// 7 ms with 500 workloads, and a subject whose chain exists already can do without it.
//
// The language of nftables cannot use the result of a map as a part of a key, and its command fails to list rules that do so. They
// need a field of the packet between the two lookups. That is the priority for queueing, which is 0 again afterwards. It concerns
// only the first packet of a subject's connection.

// A Builder adds the rules of a Layout to a transaction.
type Builder struct {
	*nft.Batch
	*Layout
}

var (
	versions   = []*nft.IP{nft.IPv4, nft.IPv6}
	directions = []acl.Direction{acl.Ingress, acl.Egress}
	groupings  = []acl.Grouping{0, 1}
)

func chainName(id uint32) string { return fmt.Sprintf("chain%d", id) }

func classesSet(id uint32) string { return fmt.Sprintf("classes%d", id) }

func blocksSet(id uint32, ip *nft.IP) string { return fmt.Sprintf("blocks%d-%d", id, ip.Version) }

func (l *Layout) classesMap(g acl.Grouping, ip *nft.IP) string {
	return fmt.Sprintf("%ss%d", l.Groupings[g].Name, ip.Version)
}

func subjectsMap(dir acl.Direction, ip *nft.IP) string {
	return fmt.Sprintf("%s%d", dir, ip.Version)
}

// chainsMap names the map from the IDs of chains to those chains, and the chain that applies that map.
const chainsMap = "by-id"

func jumpTo(chain uint32) *expr.Verdict {
	return &expr.Verdict{Kind: expr.VerdictJump, Chain: chainName(chain)}
}

// ToNodeMap names the map for the subjects with ToNode. A Layout that has such subjects must declare the map, and
// the set [ToNodeSet].
func ToNodeMap(ip *nft.IP) string { return fmt.Sprintf("to-node%d", ip.Version) }

// ToNodeSet names the set of the keys in [ToNodeMap]. Older kernels cannot test whether a key is missing from a map.
func ToNodeSet(ip *nft.IP) string { return fmt.Sprintf("to-node-subjects%d", ip.Version) }

func selfSet(dir acl.Direction, ip *nft.IP) string {
	return fmt.Sprintf("self-%s%d", dir, ip.Version)
}

func (l *Layout) classifyChain(dir acl.Direction, g acl.Grouping) string {
	return l.Groupings[g].Name + "-" + dir.String()
}

// DenyChain names the chain that denies a connection. Its last rule counts the packets that were not logged.
func DenyChain(dir acl.Direction) string { return "deny-" + dir.String() }

// Apply adds the changes of an update. For a reset, it adds the whole table.
func (b Builder) Apply(u acl.Update) {
	if u.Reset {
		b.base()
	}
	b.members(u.RemovedMembers, b.Delete)
	b.members(u.AddedMembers, b.Add)
	if b.Lists != nil {
		b.Lists.apply(b, u)
	} else {
		b.applyChains(u)
	}
}

// applyChains adds the changes of an update's chains, entries and subjects.
func (b Builder) applyChains(u acl.Update) {
	subjects(u.RemovedSubjects, b.Delete) // all references to a chain go before the chain
	for _, c := range u.RemovedChains {
		b.removeChain(c)
	}
	for _, c := range u.AddedChains {
		b.addChain(c)
		if !c.Shared {
			b.Add(chainsMap, nftables.SetElement{Key: classKey(c.ID), VerdictData: jumpTo(c.ID)})
		}
	}
	for _, entry := range u.AddedEntries {
		class := classKey(entry.Class)
		b.Add(classesSet(entry.Chain), ranged(class, class, entry.Ports))
	}
	subjects(u.AddedSubjects, b.Add)
}

// subjects calls f for the set elements of subjects.
func subjects(list []acl.Subject, f func(set string, e nftables.SetElement)) {
	for _, s := range list {
		ip, addr := nft.IPOf(s.Addr), s.Addr.AsSlice()
		if s.ToNode {
			f(ToNodeMap(ip), nftables.SetElement{Key: addr, VerdictData: jumpTo(s.Chain)})
			f(ToNodeSet(ip), nftables.SetElement{Key: addr})
			continue
		}
		f(subjectsMap(s.Direction, ip), nftables.SetElement{Key: addr, Val: classKey(s.Chain)})
		markSubject(s, f)
	}
}

// markSubject calls f for the set elements of a subject that do not depend on its chain.
func markSubject(s acl.Subject, f func(set string, e nftables.SetElement)) {
	ip, addr := nft.IPOf(s.Addr), s.Addr.AsSlice()
	f(selfSet(s.Direction, ip), nftables.SetElement{Key: nft.Key(addr, addr)})
	if s.Refuse {
		f(refusingSet(ip), nftables.SetElement{Key: addr})
	}
}

// members calls f for the map elements that assign peers to classes.
func (l *Layout) members(list []acl.Member, f func(set string, e nftables.SetElement)) {
	for _, m := range list {
		f(l.classesMap(m.Grouping, nft.IPOf(m.Addr)), nftables.SetElement{Key: m.Addr.AsSlice(), Val: classKey(m.Class)})
	}
}

// PairElement returns the map and the element that put a peer into a class for one subject; see [Grouping.PerSubject].
func (l *Layout) PairElement(subject netip.Addr, m acl.Member) (string, nftables.SetElement) {
	return l.classesMap(m.Grouping, nft.IPOf(m.Addr)), nftables.SetElement{Key: nft.Key(subject.AsSlice(), m.Addr.AsSlice()), Val: classKey(m.Class)}
}

// classKey returns the bytes of a class, which nftables shows as a packet priority.
func classKey(class uint32) []byte { return binary.BigEndian.AppendUint32(nil, class) }

// ranged returns an element for a range of keys with ports. Each part is padded to 4 bytes.
func ranged(first, last []byte, p acl.PortRange) nftables.SetElement {
	lastProtocol := p.Protocol
	if p.Protocol == 0 {
		lastProtocol = 255
	}
	return nftables.SetElement{
		Key:    slices.Concat(first, []byte{byte(p.Protocol), 0, 0, 0, byte(p.First >> 8), byte(p.First), 0, 0}),
		KeyEnd: slices.Concat(last, []byte{byte(lastProtocol), 0, 0, 0, byte(p.Last >> 8), byte(p.Last), 0, 0}),
	}
}

func hasEntries(c acl.Chain) bool { return c.Groupings != [2]bool{} }

// addChain adds a chain that returns if it allows the packet, and goes on to the denial otherwise.
func (b Builder) addChain(c acl.Chain) {
	if c.Tier != 0 {
		b.addLink(c)
		return
	}
	if len(c.Steps) > 0 {
		b.addSteps(c)
		return
	}
	b.addSets(c)
	if c.Shared {
		return
	}
	name := chainName(c.ID)
	b.Chain(name)
	for _, ip := range versions {
		if hasBlocks(c, ip) {
			b.lookUp(name, ip, nil, blocksSet(c.ID, ip), []nft.Field{other(ip, c.Direction)}, nft.Return())
		}
	}
	for _, g := range groupings {
		if c.Groupings[g] {
			b.Rule(name, nft.Jump(b.classifyChain(c.Direction, g)))
			for _, ip := range versions {
				b.lookUp(name, ip, nil, classesSet(c.ID), []nft.Field{nft.Priority}, unclassified(), nft.Return())
			}
		}
	}
	b.Rule(name, nft.Goto(DenyChain(c.Direction)))
}

// addSets adds the sets for the blocks and entries of a chain.
func (b Builder) addSets(c acl.Chain) {
	for _, ip := range versions {
		if hasBlocks(c, ip) {
			b.Set(nftables.Set{Name: blocksSet(c.ID, ip), KeyType: withPorts(ip.Addr), Interval: true, Concatenation: true})
		}
	}
	for _, block := range c.Blocks {
		for first, last := range nft.Ranges(block.First, block.Last) {
			b.Add(blocksSet(c.ID, nft.IPOf(first)), ranged(first.AsSlice(), last.AsSlice(), block.Ports))
		}
	}
	if hasEntries(c) {
		b.Set(nftables.Set{Name: classesSet(c.ID), KeyType: withPorts(nftables.TypeClassID), Interval: true, Concatenation: true})
	}
}

// removeChain removes a chain with its sets. It asks the kernel for nothing, so it needs the description of the chain.
func (b Builder) removeChain(c acl.Chain) {
	if !c.Shared {
		b.Delete(chainsMap, nftables.SetElement{Key: classKey(c.ID)})
		b.DeleteChain(chainName(c.ID))
	}
	if hasEntries(c) {
		b.DeleteSet(classesSet(c.ID))
	}
	for _, ip := range versions {
		if hasBlocks(c, ip) {
			b.DeleteSet(blocksSet(c.ID, ip))
		}
	}
}

func hasBlocks(c acl.Chain, ip *nft.IP) bool {
	return slices.ContainsFunc(c.Blocks, func(block acl.Block) bool { return nft.IPOf(block.First) == ip })
}

// withPorts appends a protocol and a destination port to the type of a key. For protocols without
// ports, the port is two other bytes of the packet, which only a rule for all traffic matches.
func withPorts(first ...nftables.SetDatatype) nftables.SetDatatype {
	return nftables.MustConcatSetType(append(slices.Clip(first), nftables.TypeInetProto, nftables.TypeInetService)...)
}
