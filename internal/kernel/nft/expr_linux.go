package nft

import (
	"encoding/binary"
	"iter"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// An Expr is a part of a rule: a condition or an action.
type Expr = []expr.Any

// register holds the value that a condition tests. iptables-nft uses the same register, which matters
// for rules in its tables.
const register = unix.NFT_REG_1

// A Field is a value that a rule can load: a part of the packet, or metadata.
type Field struct {
	size uint32
	load func(register uint32) Expr
}

// Metadata of a packet.
var (
	InputName  = Meta(expr.MetaKeyIIFNAME, unix.IFNAMSIZ)
	OutputName = Meta(expr.MetaKeyOIFNAME, unix.IFNAMSIZ)
	Protocol   = Meta(expr.MetaKeyL4PROTO, 1) // the transport protocol
	Mark       = Meta(expr.MetaKeyMARK, 4)
	Priority   = Meta(expr.MetaKeyPRIORITY, 4)
)

// Decrypted is 1 if IPsec has decrypted a received packet, and WillEncrypt is 1 if the route of a sent
// packet includes IPsec. Otherwise they are 0.
var (
	Decrypted   = Meta(25, 1)                                                                  // NFT_META_SECPATH
	WillEncrypt = Field{1, func(r uint32) Expr { return Expr{&expr.Rt{Key: 4, Register: r}} }} // NFT_RT_XFRM
)

// The ports of a TCP, UDP or SCTP packet.
var SourcePort, DestinationPort = Transport(0, 2), Transport(2, 2)

// Meta returns a field of the packet's metadata. Sizes and offsets are in bytes.
func Meta(key expr.MetaKey, size uint32) Field {
	return Field{size, func(r uint32) Expr { return Expr{&expr.Meta{Key: key, Register: r}} }}
}

// Conntrack returns a field of the packet's connection. Addresses and ports are read from its original direction.
func Conntrack(key expr.CtKey, size uint32) Field {
	return Field{size, func(r uint32) Expr { return Expr{&expr.Ct{Key: key, Register: r}} }}
}

// OriginalPort is the destination port of the connection's first packet before NAT.
var OriginalPort = Conntrack(expr.CtKeyPROTODST, 2)

// OriginalDestination is like [OriginalPort] for the destination address.
func (ip *IP) OriginalDestination() Field {
	if ip == IPv6 {
		return Conntrack(expr.CtKeyDSTIP6, ip.Addr.Bytes)
	}
	return Conntrack(expr.CtKeyDSTIP, ip.Addr.Bytes)
}

// Link returns a field at an offset from the link-layer header.
func Link(offset, size uint32) Field { return payload(expr.PayloadBaseLLHeader, offset, size) }

// Network returns a field at an offset from the network header.
func Network(offset, size uint32) Field { return payload(expr.PayloadBaseNetworkHeader, offset, size) }

// Transport returns a field at an offset from the transport header.
func Transport(offset, size uint32) Field {
	return payload(expr.PayloadBaseTransportHeader, offset, size)
}

func payload(base expr.PayloadBase, offset, size uint32) Field {
	return Field{size, func(r uint32) Expr {
		return Expr{&expr.Payload{DestRegister: r, Base: base, Offset: offset, Len: size}}
	}}
}

// Value returns a constant.
func Value(value ...byte) Field {
	return Field{uint32(len(value)), func(r uint32) Expr { return Expr{&expr.Immediate{Register: r, Data: value}} }}
}

// Mapped returns the 4-byte value that a map has for a key. The rule ends if the key is missing.
func Mapped(name string, key ...Field) Field {
	return Field{4, func(r uint32) Expr {
		return append(concat(key), &expr.Lookup{SourceRegister: register, DestRegister: r, IsDestRegSet: true, SetName: name})
	}}
}

// Load loads the field into a register, for an action that takes its arguments from registers.
func (f Field) Load(register uint32) Expr { return f.load(register) }

// Masked returns the bitwise AND of the field and a mask of the same size.
func (f Field) Masked(mask ...byte) Field {
	return Field{f.size, func(r uint32) Expr {
		return append(f.load(r), &expr.Bitwise{SourceRegister: r, DestRegister: r, Len: f.size, Mask: mask, Xor: make([]byte, f.size)})
	}}
}

// Compare matches if the start of the field has the given relation to value.
func (f Field) Compare(op expr.CmpOp, value ...byte) Expr {
	return append(f.load(register), &expr.Cmp{Op: op, Register: register, Data: value})
}

// Is matches if the field starts with value.
func (f Field) Is(value ...byte) Expr { return f.Compare(expr.CmpOpEq, value...) }

// Is16 matches a 2-byte field in network byte order.
func (f Field) Is16(value uint16) Expr { return f.Is(binary.BigEndian.AppendUint16(nil, value)...) }

// Between matches if the field is in an inclusive range.
func (f Field) Between(first, last []byte) Expr {
	return append(f.load(register), &expr.Range{Op: expr.CmpOpEq, Register: register, FromData: first, ToData: last})
}

// concat loads fields into consecutive 4-byte registers, which form the key of a set.
func concat(key []Field) (list Expr) {
	next := uint32(unix.NFT_REG32_00) // overlaps register
	for _, f := range key {
		list = append(list, f.load(next)...)
		next += (f.size + 3) / 4
	}
	return list
}

// Key returns the key of a set element. The parts of a concatenation are padded to 4 bytes each.
func Key(parts ...[]byte) (key []byte) {
	if len(parts) == 1 {
		return slices.Clone(parts[0])
	}
	for _, part := range parts {
		key = append(append(key, part...), make([]byte, -len(part)&3)...)
	}
	return key
}

// Ranges yields the ranges to use for an inclusive range of addresses in a concatenated key.
//
// nft 0.9.8 looks at only the low 64 bits to decide whether such a range is a prefix, and would save
// ::/0 as ::/64. Ranges splits off the first addresses of a wide range until the rest cannot be
// mistaken for a prefix.
func Ranges(first, last netip.Addr) iter.Seq2[netip.Addr, netip.Addr] {
	return func(yield func(first, last netip.Addr) bool) {
		first := first
		for ; first.Is6(); first = first.Next() {
			a, b := first.As16(), last.As16()
			likePrefix := a[15]&1 == 0 && b[15]&1 == 1 || [8]byte(a[8:]) == [8]byte(b[8:])
			if !likePrefix || [8]byte(a[:8]) == [8]byte(b[:8]) {
				break
			}
			if !yield(first, first) {
				return
			}
		}
		yield(first, last)
	}
}

// In matches if a set has the key.
func In(set string, key ...Field) Expr {
	return append(concat(key), &expr.Lookup{SourceRegister: register, SetName: set})
}

// NotIn matches if a set does not have the key.
func NotIn(set string, key ...Field) Expr {
	return append(concat(key), &expr.Lookup{SourceRegister: register, SetName: set, Invert: true})
}

// Remember adds the key to a dynamic set, or restarts the element's timeout. The rule ends if the set is full.
func Remember(set string, key ...Field) Expr {
	return append(concat(key), &expr.Dynset{SrcRegKey: register, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE})
}

// Meter is like [Remember], and ends the rule unless a stateful condition holds. Each element has its own state.
func Meter(set string, key Field, condition Expr) Expr {
	return append(key.load(register), &expr.Dynset{SrcRegKey: register, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Exprs: condition})
}

// Forget deletes the key from a dynamic set. It needs Linux 5.4.
func Forget(set string, key ...Field) Expr {
	const opDelete = 2 // NFT_DYNSET_OP_DELETE
	return append(concat(key), &expr.Dynset{SrcRegKey: register, SetName: set, Operation: opDelete})
}

// Dispatch applies the verdict that a map has for the key, if any.
func Dispatch(name string, key ...Field) Expr { return Mapped(name, key...).load(unix.NFT_REG_VERDICT) }

// SetMeta assigns a value to metadata such as the packet mark.
func SetMeta(key expr.MetaKey, value Field) Expr {
	return append(value.load(register), &expr.Meta{Key: key, SourceRegister: true, Register: register})
}

// Write replaces a part of a header with a value. It updates no checksum.
func Write(base expr.PayloadBase, offset, size uint32, value Field) Expr {
	return append(value.load(register), &expr.Payload{
		OperationType:  expr.PayloadWrite,
		SourceRegister: register,
		Base:           base,
		Offset:         offset,
		Len:            size,
	})
}

// Established matches the packets of known connections, and ICMP errors about them.
func Established() Expr { return InState(expr.CtStateBitESTABLISHED | expr.CtStateBitRELATED) }

// InState matches the packets that have any of the given conntrack states.
func InState(bits uint32) Expr { return anyBit(expr.CtKeySTATE, bits) }

// HasStatus matches the packets whose connection has any of the given IPS_* bits.
func HasStatus(bits uint32) Expr { return anyBit(expr.CtKeySTATUS, bits) }

// LacksStatus matches the packets whose connection has none of the given IPS_* bits.
func LacksStatus(bits uint32) Expr { return someBits(expr.CtKeySTATUS, bits).Is(0, 0, 0, 0) }

func anyBit(key expr.CtKey, bits uint32) Expr {
	return someBits(key, bits).Compare(expr.CmpOpNeq, 0, 0, 0, 0)
}

func someBits(key expr.CtKey, bits uint32) Field {
	return Conntrack(key, 4).Masked(binary.NativeEndian.AppendUint32(nil, bits)...)
}

// Reply matches the packets from the server of a connection.
func Reply() Expr { return Conntrack(expr.CtKeyDIRECTION, 1).Is(1) } // IP_CT_DIR_REPLY

// Original matches the packets from the client of a connection.
func Original() Expr { return Conntrack(expr.CtKeyDIRECTION, 1).Is(0) } // IP_CT_DIR_ORIGINAL

// ConnectionMark is the mark of the packet's connection.
var ConnectionMark = Conntrack(expr.CtKeyMARK, 4)

// Expiration is the number of milliseconds until the packet's conntrack entry expires. It has 4 bytes
// in network byte order, so that it can be compared with a range.
var Expiration = Field{4, func(r uint32) Expr {
	return Expr{
		&expr.Ct{Key: expr.CtKeyEXPIRATION, Register: r},
		&expr.Byteorder{SourceRegister: r, DestRegister: r, Op: expr.ByteorderHton, Len: 4, Size: 4},
	}
}}

// ClearConnectionMark sets ConnectionMark to 0.
func ClearConnectionMark() Expr {
	return append(Value(0, 0, 0, 0).load(register), &expr.Ct{Key: expr.CtKeyMARK, Register: register, SourceRegister: true})
}

// Count counts the packets that reach this part of the rule.
func Count() Expr { return Expr{&expr.Counter{}} }

// Accept ends the evaluation of this table. Other tables can still drop the packet.
func Accept() Expr { return Expr{&expr.Verdict{Kind: expr.VerdictAccept}} }

// Drop counts and drops the packet.
func Drop() Expr { return Expr{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}} }

// Return continues in the calling chain.
func Return() Expr { return Expr{&expr.Verdict{Kind: expr.VerdictReturn}} }

// Jump calls a chain.
func Jump(chain string) Expr { return Expr{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}} }

// Goto continues in a chain, which returns to the caller of the current chain.
func Goto(chain string) Expr { return Expr{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}} }

// An IP describes the header of one IP version.
type IP struct {
	Version             int
	Family              nftables.TableFamily
	Addr                nftables.SetDatatype
	Source, Destination Field
	sourceAt            uint32
}

// The IP versions.
var (
	IPv4 = &IP{4, nftables.TableFamilyIPv4, nftables.TypeIPAddr, Network(12, 4), Network(16, 4), 12}
	IPv6 = &IP{6, nftables.TableFamilyIPv6, nftables.TypeIP6Addr, Network(8, 16), Network(24, 16), 8}
)

// IPOf returns the IP version of an address.
func IPOf(addr netip.Addr) *IP {
	if addr.Is4() {
		return IPv4
	}
	return IPv6
}

// Only matches the packets of this IP version in a table of the inet family.
func (ip *IP) Only() Expr { return Meta(expr.MetaKeyNFPROTO, 1).Is(byte(ip.Family)) }

// From compares the source address with a subnet. op is expr.CmpOpEq or expr.CmpOpNeq.
func From(op expr.CmpOp, subnet netip.Prefix) Expr {
	return inSubnet(IPOf(subnet.Addr()).sourceAt, op, subnet)
}

// To is like [From] for the destination address.
func To(op expr.CmpOp, subnet netip.Prefix) Expr {
	ip := IPOf(subnet.Addr())
	return inSubnet(ip.sourceAt+ip.Addr.Bytes, op, subnet)
}

// inSubnet encodes the comparison as nft and iptables-nft do: it loads only the first bytes if the
// prefix length is a multiple of 8, and masks the whole address otherwise.
func inSubnet(offset uint32, op expr.CmpOp, subnet netip.Prefix) Expr {
	addr, bits := subnet.Masked().Addr().AsSlice(), subnet.Bits()
	if bits > 0 && bits%8 == 0 {
		return Network(offset, uint32(bits/8)).Compare(op, addr[:bits/8]...)
	}
	return Network(offset, uint32(len(addr))).Masked(net.CIDRMask(bits, 8*len(addr))...).Compare(op, addr...)
}
