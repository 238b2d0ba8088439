package nftacl

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// A Layout describes the parts of a table that do not depend on the rules.
type Layout struct {
	Groupings [2]Grouping
	// Lists, if not nil, keeps the chains in shared sets, and supports subjects with Refuse. Otherwise each chain becomes
	// a chain in the kernel, which tiers and steps need.
	Lists *Lists
	// Hooks adds the base chains, usually with [Builder.AcceptEstablished] and [Builder.Judge].
	Hooks func(Builder)
	// Exempt adds rules to a chain that accept the packets which must never be denied.
	Exempt func(b Builder, chain string)
	// LogGroup is the NFLOG group for denied packets. If it is 0, nothing is logged.
	LogGroup uint16
	// Ended holds the connections that a review has ended.
	Ended *conntrack.Ended
	// DistrustLowPorts makes DropReversed assume that a packet from a low port is from a server, whatever its destination.
	DistrustLowPorts bool
}

// A Grouping describes the maps for an [acl.Grouping].
type Grouping struct {
	Name string // a noun in the singular
	// PerSubject gives a peer a separate class for each subject. Use [Layout.PairElement] for its members.
	PerSubject bool
}

// ends returns the address of the subject that is judged in a direction, and the address of its peer.
func ends(ip *nft.IP, dir acl.Direction) (subject, peer nft.Field) {
	if dir == acl.Egress {
		return ip.Source, ip.Destination
	}
	return ip.Destination, ip.Source
}

func other(ip *nft.IP, dir acl.Direction) nft.Field {
	_, peer := ends(ip, dir)
	return peer
}

// unclassified sets the priority to 0.
func unclassified() nft.Expr { return nft.SetMeta(expr.MetaKeyPRIORITY, nft.Value(0, 0, 0, 0)) }

// base adds the maps, sets and chains that every table has.
func (b Builder) base() {
	for _, ip := range versions {
		pair := nftables.MustConcatSetType(ip.Addr, ip.Addr)
		for _, g := range groupings {
			key := ip.Addr
			if b.Groupings[g].PerSubject {
				key = pair
			}
			b.Set(nftables.Set{Name: b.classesMap(g, ip), KeyType: key, IsMap: true, DataType: nftables.TypeClassID})
		}
		for _, dir := range directions {
			b.Set(nftables.Set{Name: selfSet(dir, ip), KeyType: pair})
		}
	}
	if b.Lists != nil {
		b.listsBase()
	} else {
		b.chainsBase()
	}
	b.Hooks(b)
}

// listsBase adds the denials and the other fixed parts of a table with Lists.
func (b Builder) listsBase() {
	for _, ip := range versions {
		b.Set(nftables.Set{Name: refusingSet(ip), KeyType: ip.Addr})
	}
	refuse := nft.Drop()
	if b.LogGroup != 0 {
		b.refusal()
		refuse = slices.Concat(nft.Count(), nft.Goto(refuseChain))
	}
	b.denial(acl.Ingress, nft.Drop())
	b.denial(acl.Egress, refuse)
	b.Lists.declare(b)
}

// chainsBase is like listsBase for a table without Lists.
func (b Builder) chainsBase() {
	for _, dir := range directions {
		for _, ip := range versions {
			b.Set(nftables.Set{Name: subjectsMap(dir, ip), KeyType: ip.Addr, IsMap: true, DataType: nftables.TypeClassID})
		}
		for _, g := range groupings {
			b.classification(dir, g)
		}
		b.denial(dir, nft.Drop())
	}
	b.Set(nftables.Set{Name: chainsMap, KeyType: nftables.TypeClassID, IsMap: true, DataType: nftables.TypeVerdict})
	b.Chain(chainsMap)
	b.Rule(chainsMap, nft.Dispatch(chainsMap, nft.Priority))
	b.Rule(chainsMap, unclassified())
}

// Judge adds the rules that call the chain of a new connection's subject, for each of the directions.
func (b Builder) Judge(chain string, dirs ...acl.Direction) {
	for _, ip := range versions {
		for _, dir := range dirs {
			subject, _ := ends(ip, dir)
			if b.Lists != nil {
				b.Rule(chain, IsSubject(ip, dir, subject), nft.Jump(listChain(dir)))
			} else {
				b.Rule(chain, ip.Only(), nft.SetMeta(expr.MetaKeyPRIORITY, nft.Mapped(subjectsMap(dir, ip), subject)), nft.Jump(chainsMap))
			}
		}
	}
}

// JudgeWithHost is like Judge for a chain that sees only the connections between the subjects and the host itself. It also
// accepts the entries for [acl.HostClass]. The table must have [Layout.Lists].
func (b Builder) JudgeWithHost(chain string, dir acl.Direction) {
	for _, ip := range versions {
		subject, _ := ends(ip, dir)
		b.Rule(chain, IsSubject(ip, dir, subject), nft.Jump(hostChain(dir)))
	}
}

const labelForHostChain = "label-for-host"

// forHost is the priority of a packet that matches an entry for [acl.HostClass] in its sender's list.
var forHost = binary.NativeEndian.AppendUint32(nil, 0x6f770003)

// LabelForHost adds a rule that labels the matching packets for [IsForHost]. The table must have [Layout.Lists].
func (b Builder) LabelForHost(chain string, match nft.Expr) {
	b.Rule(chain, match, nft.Jump(labelForHostChain))
}

// IsForHost matches a packet whose sender's list has an entry for [acl.HostClass] with the packet's port. It works in any
// table, after [Builder.LabelForHost] in the same hook.
func IsForHost() nft.Expr { return nft.Priority.Is(forHost...) }

// IsSubject matches the packets of one IP version for which an address is a subject in a direction.
func IsSubject(ip *nft.IP, dir acl.Direction, addr nft.Field) nft.Expr {
	return slices.Concat(ip.Only(), nft.In(selfSet(dir, ip), addr, addr))
}

// IsNoSubject matches the packets of one IP version for which an address is a subject in neither direction.
func IsNoSubject(ip *nft.IP, addr nft.Field) nft.Expr {
	match := ip.Only()
	for _, dir := range directions {
		match = append(match, nft.NotIn(selfSet(dir, ip), addr, addr)...)
	}
	return match
}

// classification adds the chain that sets the priority to the class of the peer, or to 0.
func (b Builder) classification(dir acl.Direction, g acl.Grouping) {
	name := b.classifyChain(dir, g)
	b.Chain(name)
	b.Rule(name, unclassified())
	for _, ip := range versions {
		b.Rule(name, ip.Only(), b.classify(dir, g, ip))
	}
}

// classify sets the priority to the class of the peer. The rule ends if the peer has no class.
func (l *Layout) classify(dir acl.Direction, g acl.Grouping, ip *nft.IP) nft.Expr {
	subject, peer := ends(ip, dir)
	key := []nft.Field{peer}
	if l.Groupings[g].PerSubject {
		key = []nft.Field{subject, peer}
	}
	return nft.SetMeta(expr.MetaKeyPRIORITY, nft.Mapped(l.classesMap(g, ip), key...))
}

const (
	snapshot = 128 // logged bytes of a packet: all headers that matter
	logRate  = 500 // logged packets per second, so that a flood does not occupy the reader
)

// denial adds the chain that denies a packet, unless it is exempt or a subject sends it to itself via a translated address.
func (b Builder) denial(dir acl.Direction, verdict nft.Expr) {
	name := DenyChain(dir)
	b.Chain(name)
	b.Rule(name, unclassified())
	for _, ip := range versions {
		b.Rule(name, ip.Only(), nft.In(selfSet(dir, ip), ip.Source, ip.Destination), nft.Accept())
	}
	b.Exempt(b, name)
	if b.LogGroup != 0 {
		b.Rule(name, logTo(b.LogGroup, dir), verdict)
	}
	b.Rule(name, verdict)
}

// limit matches at most a number of packets per second.
func limit(rate uint32) nft.Expr {
	return nft.Expr{&expr.Limit{Type: expr.LimitTypePkts, Rate: uint64(rate), Unit: expr.LimitTimeSecond, Burst: rate}}
}

func logTo(group uint16, dir acl.Direction) nft.Expr {
	return append(limit(logRate), &expr.Log{
		Key:   1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN,
		Group: group, Snaplen: snapshot, Data: []byte(dir.String()),
	})
}

// CanLog reports whether the kernel supports [Layout.LogGroup].
func CanLog() bool { return nft.Try(logTo(1, acl.Ingress)) == nil }
