package nft

import (
	"encoding/binary"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/policy"
)

// family is an address family, as rules of the family inet need it.
type family struct {
	digit               byte
	protocol            byte   // of the packet
	source, destination uint32 // offsets in the header
	size                uint32 // of an address
	addr                nftables.SetDatatype
	addrPorts           nftables.SetDatatype
	portsAt             uint32     // register behind an address
	multicast           []expr.Any // matches the beginning of a loaded multicast address
	multicastSize       uint32     // of this beginning
}

// Registers of 4 bytes. A concatenated key fills consecutive ones.
const (
	firstRegister = unix.NFT_REG32_00
	afterClass    = firstRegister + 1
)

var families = []*family{
	newFamily('4', unix.NFPROTO_IPV4, 12, 16, nftables.TypeIPAddr, 4,
		&expr.Bitwise{SourceRegister: firstRegister, DestRegister: firstRegister, Len: 4, Mask: []byte{0xf0, 0, 0, 0}, Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: firstRegister, Data: []byte{224, 0, 0, 0}}),
	newFamily('6', unix.NFPROTO_IPV6, 8, 24, nftables.TypeIP6Addr, 1,
		&expr.Cmp{Op: expr.CmpOpEq, Register: firstRegister, Data: []byte{0xff}}),
}

func newFamily(digit, protocol byte, source, destination uint32, addr nftables.SetDatatype, size uint32, multicast ...expr.Any) *family {
	return &family{
		digit: digit, protocol: protocol, source: source, destination: destination, size: addr.Bytes, addr: addr,
		addrPorts: nftables.MustConcatSetType(addr, nftables.TypeInetProto, nftables.TypeInetService),
		portsAt:   firstRegister + addr.Bytes/4, multicast: multicast, multicastSize: size,
	}
}

// only matches packets of the family.
func (f *family) only() []expr.Any {
	return equal(&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: firstRegister}, f.protocol)
}

// load loads an address.
func (f *family) load(offset uint32) []expr.Any { return f.loadTo(offset, firstRegister) }

func (f *family) loadTo(offset, register uint32) []expr.Any {
	return []expr.Any{&expr.Payload{DestRegister: register, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: f.size}}
}

// other returns the offset of the address at the other end, as seen by the pod that is judged in a direction.
func (f *family) other(dir policy.Direction) uint32 {
	if dir == policy.Egress {
		return f.destination
	}
	return f.source
}

// equal compares a value loaded to the first register.
func equal(load expr.Any, value ...byte) []expr.Any {
	return []expr.Any{load, &expr.Cmp{Op: expr.CmpOpEq, Register: firstRegister, Data: value}}
}

// ports loads the protocol and the destination port. For protocols without ports these are other bytes, which only a rule for all
// traffic matches.
func ports(register uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: register},
		&expr.Payload{DestRegister: register + 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
	}
}

// inSet matches if the set has the loaded key.
func inSet(name string) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: firstRegister, SetName: name}}
}

// priority loads the priority of the packet, which is the class of the other end after its classification.
func priority() []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: firstRegister}}
}

// classified sets the priority to the value that the map has for the loaded key.
func classified(name string) []expr.Any {
	return []expr.Any{
		&expr.Lookup{SourceRegister: firstRegister, DestRegister: firstRegister, IsDestRegSet: true, SetName: name},
		&expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: firstRegister},
	}
}

// unclassified sets the priority to 0.
func unclassified() []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: firstRegister, Data: make([]byte, 4)},
		&expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: firstRegister},
	}
}

// dispatched jumps to the chain that the map has for the loaded key.
func dispatched(name string) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: firstRegister, DestRegister: unix.NFT_REG_VERDICT, IsDestRegSet: true, SetName: name}}
}

func verdict(kind expr.VerdictKind, chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: kind, Chain: chain}}
}

func accept() []expr.Any { return verdict(expr.VerdictAccept, "") }

const (
	forwardChain = "forward"
	forwardRules = 5
	baseChains   = 7 // this one, and for each direction a denial and two classifications
)

// base adds what does not depend on policies. The chain forward ends for packets of known connections at its first rule, and has
// one look-up for each end of a new connection.
func (b *batch) base() {
	for _, f := range families {
		for _, g := range groupings {
			b.addSet(&nftables.Set{Name: classesMap(g, f), KeyType: f.addr, IsMap: true, DataType: nftables.TypeClassID})
		}
		for _, dir := range directions {
			b.addSet(&nftables.Set{Name: subjectsMap(dir, f), KeyType: f.addr, IsMap: true, DataType: nftables.TypeVerdict})
			b.addSet(&nftables.Set{Name: selfSet(dir, f), KeyType: nftables.MustConcatSetType(f.addr, f.addr)})
		}
	}
	for _, dir := range directions {
		for _, g := range groupings {
			b.classification(dir, g)
		}
		b.denial(dir)
	}
	forward := b.chain(forwardChain)
	forward.Type, forward.Hooknum, forward.Priority = nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter
	b.conn.AddChain(forward)
	b.rule(forwardChain, known(), accept())
	for _, f := range families {
		b.rule(forwardChain, f.only(), f.load(f.source), dispatched(subjectsMap(policy.Egress, f)))
		b.rule(forwardChain, f.only(), f.load(f.destination), dispatched(subjectsMap(policy.Ingress, f)))
	}
}

// known matches packets that belong to a connection, and errors about them.
func known() []expr.Any {
	mask := binary.NativeEndian.AppendUint32(nil, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: firstRegister},
		&expr.Bitwise{SourceRegister: firstRegister, DestRegister: firstRegister, Len: 4, Mask: mask, Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: firstRegister, Data: make([]byte, 4)},
	}
}

// classification adds the chain that sets the priority to the class of the other end, or to 0.
func (b *batch) classification(dir policy.Direction, g policy.Grouping) {
	name := classifyChain(dir, g)
	b.conn.AddChain(b.chain(name))
	b.rule(name, unclassified())
	for _, f := range families {
		b.rule(name, f.only(), f.load(f.other(dir)), classified(classesMap(g, f)))
	}
}

const (
	snapshot = 128 // logged bytes of a packet: all headers that matter
	logRate  = 500 // logged packets per second, so that a flood does not occupy the reader

	// Neighbour discovery and multicast listener discovery of IPv6.
	firstDiscovery, lastDiscovery = 130, 137
	listenerReport                = 143
)

// denial adds the chain that denies a packet, except traffic that a policy must not deny: from a pod to itself by a service,
// neighbour discovery, and multicast.
func (b *batch) denial(dir policy.Direction) {
	name := denyChain(dir)
	b.conn.AddChain(b.chain(name))
	b.rule(name, unclassified())
	for _, f := range families {
		b.rule(name, f.only(), f.load(f.source), f.loadTo(f.destination, firstRegister+f.size/4), inSet(selfSet(dir, f)), accept())
		first := &expr.Payload{DestRegister: firstRegister, Base: expr.PayloadBaseNetworkHeader, Offset: f.destination, Len: f.multicastSize}
		b.rule(name, f.only(), []expr.Any{first}, f.multicast, accept())
	}
	icmp6 := equal(&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: firstRegister}, unix.IPPROTO_ICMPV6)
	kind := &expr.Payload{DestRegister: firstRegister, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 1}
	b.rule(name, icmp6, []expr.Any{kind, &expr.Range{Op: expr.CmpOpEq, Register: firstRegister, FromData: []byte{firstDiscovery}, ToData: []byte{lastDiscovery}}}, accept())
	b.rule(name, icmp6, equal(kind, listenerReport), accept())
	b.rule(name, []expr.Any{
		&expr.Limit{Type: expr.LimitTypePkts, Rate: logRate, Unit: expr.LimitTimeSecond, Burst: logRate},
		&expr.Log{
			Key:   1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN,
			Group: b.group, Snaplen: snapshot, Data: []byte(dir.String()),
		},
		&expr.Counter{},
	}, verdict(expr.VerdictDrop, ""))
	// Only packets above the log's rate reach the last rule. Filter.countUnlogged reads its counter.
	b.rule(name, []expr.Any{&expr.Counter{}}, verdict(expr.VerdictDrop, ""))
}
