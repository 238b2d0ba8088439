package firewall

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"net"
	"runtime"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// An xtVersion describes how iptables-legacy differs between the IP versions.
type xtVersion struct {
	program       string
	namesFile     string // in /proc/net; lists the tables that are in use
	domain, level int    // of the socket options

	// An entry begins with struct ipt_ip or ip6t_ip6: the source and the destination, their masks,
	// the input and the output interface, their masks, the protocol, and two bytes of flags.
	addrSize  int
	ipSize    int
	flagsAt   int
	gotoFlag  byte
	protoFlag byte // says that the protocol is set; IPv4 has no such flag
}

var (
	xtIPv4 = &xtVersion{
		program: "iptables-legacy", namesFile: "ip_tables_names", domain: unix.AF_INET, level: unix.IPPROTO_IP,
		addrSize: 4, ipSize: 84, flagsAt: 82, gotoFlag: 2,
	}
	xtIPv6 = &xtVersion{
		program: "ip6tables-legacy", namesFile: "ip6_tables_names", domain: unix.AF_INET6, level: unix.IPPROTO_IPV6,
		addrSize: 16, ipSize: 136, flagsAt: 131, gotoFlag: 4, protoFlag: 1,
	}
)

func xtVersionOf(v6 bool) *xtVersion {
	if v6 {
		return xtIPv6
	}
	return xtIPv4
}

// These are the offsets in struct ipt_entry and ip6t_entry.
func (v *xtVersion) protocolAt() int   { return 4*v.addrSize + 4*unix.IFNAMSIZ }
func (v *xtVersion) targetOffset() int { return v.ipSize + 4 }
func (v *xtVersion) nextOffset() int   { return v.ipSize + 6 }
func (v *xtVersion) matchesAt() int    { return xtAligned(v.ipSize+12) + xtCounterSize }

const (
	xtCounterSize     = 16 // packets and bytes
	xtExtensionHeader = 32 // size, name and revision of a match or a target

	// The standard target has one of these verdicts, or the offset of a jump.
	xtDrop, xtAccept, xtReturn = -1, -2, -5
	xtNoVerdict                = math.MinInt32 // stands for all other targets
)

// An xtSide selects the source address and the input interface, or the destination and the output.
type xtSide int

const xtIn, xtOut xtSide = 0, 1

// The flags that negate the conditions of a side.
func (s xtSide) notLink() byte    { return 0x01 << s }
func (s xtSide) notAddress() byte { return 0x08 << s }

// xtAligned rounds a size up to the alignment of a 64-bit integer in C.
func xtAligned(size int) int {
	if runtime.GOARCH == "386" {
		return (size + 3) &^ 3
	}
	return (size + 7) &^ 7
}

// xtPadded returns an aligned copy of b.
func xtPadded(b []byte) []byte { return slices.Concat(b, make([]byte, xtAligned(len(b))-len(b))) }

// An xtEntry is a struct ipt_entry or ip6t_entry with its matches and its target.
type xtEntry struct {
	*xtVersion
	data []byte
}

// An xtExtension is a match or a target.
type xtExtension []byte

func newExtension(name string, revision byte, options []byte) xtExtension {
	x := append(make([]byte, xtExtensionHeader), xtPadded(options)...)
	binary.NativeEndian.PutUint16(x, uint16(len(x)))
	copy(x[2:], name)
	x[xtExtensionHeader-1] = revision
	return x
}

func (x xtExtension) name() string    { return unix.ByteSliceToString(x[2 : xtExtensionHeader-1]) }
func (x xtExtension) revision() byte  { return x[xtExtensionHeader-1] }
func (x xtExtension) options() []byte { return x[xtExtensionHeader:] }

var errEntrySize = errors.New("invalid size")

// parseEntry returns the entry at the beginning of data. The methods of the result stay in bounds.
func (v *xtVersion) parseEntry(data []byte) (xtEntry, error) {
	e := xtEntry{v, data}
	if len(data) < v.matchesAt() {
		return e, errEntrySize
	}

	target, next := e.uint16(v.targetOffset()), e.uint16(v.nextOffset())
	if target < v.matchesAt() || target+xtExtensionHeader > next || next > len(data) {
		return e, errEntrySize
	}
	e.data = data[:next]
	if e.targetName() == "" && len(e.target().options()) < 4 {
		return e, errEntrySize
	}

	for at := v.matchesAt(); at < target; at += e.uint16(at) {
		if size := e.uint16(at); size < xtExtensionHeader || at+size > target {
			return e, errEntrySize
		}
	}
	return e, nil
}

func (e xtEntry) uint16(at int) int { return int(binary.NativeEndian.Uint16(e.data[at:])) }

func (e xtEntry) target() xtExtension { return e.data[e.uint16(e.targetOffset()):] }
func (e xtEntry) targetName() string  { return e.target().name() }

// chainName returns the name of the user-defined chain that begins with the entry, or "".
func (e xtEntry) chainName() string {
	if e.targetName() != "ERROR" {
		return ""
	}
	return unix.ByteSliceToString(e.target().options())
}

func (e xtEntry) verdict() int32 {
	if e.targetName() != "" {
		return xtNoVerdict
	}
	return int32(binary.NativeEndian.Uint32(e.target().options()))
}

func (e xtEntry) setVerdict(v int32) { binary.NativeEndian.PutUint32(e.target().options(), uint32(v)) }

func (e xtEntry) drops() bool { return e.verdict() == xtDrop || e.targetName() == "REJECT" }

// matches returns the entry's matches, and separately its comment.
func (e xtEntry) matches() (list []xtExtension, comment string) {
	for at := e.matchesAt(); at < e.uint16(e.targetOffset()); at += e.uint16(at) {
		if m := xtExtension(e.data[at:][:e.uint16(at)]); m.name() == "comment" {
			comment = unix.ByteSliceToString(m.options())
		} else {
			list = append(list, m)
		}
	}
	return list, comment
}

// marked reports whether the entry is one of our rules for a bridge.
func (e xtEntry) marked(bridge string) bool {
	_, comment := e.matches()
	return comment == markPrefix+bridge
}

func (e xtEntry) negated() byte { return e.data[e.flagsAt+1] }
func (e xtEntry) isGoto() bool  { return e.data[e.flagsAt]&e.gotoFlag != 0 }

// address returns the fields for the source or the destination.
func (e xtEntry) address(s xtSide) (addr, mask []byte) {
	field := func(i xtSide) []byte { return e.data[int(i)*e.addrSize:][:e.addrSize] }
	return field(s), field(s + 2)
}

// device returns the fields for the input or the output interface.
func (e xtEntry) device(s xtSide) (name, mask []byte) {
	field := func(i xtSide) []byte { return e.data[4*e.addrSize+int(i)*unix.IFNAMSIZ:][:unix.IFNAMSIZ] }
	return field(s), field(s + 2)
}

// link returns the condition on an interface. The mask of an exact name covers its final zero.
func (e xtEntry) link(s xtSide) link {
	field, mask := e.device(s)
	name := unix.ByteSliceToString(field)
	if name == "" || mask[0] == 0 { // iptables stores the pattern "+" with an empty mask
		return link{}
	}

	l := link{name: name, negated: e.negated()&s.notLink() != 0}
	if covered := bytes.Count(mask, []byte{0xff}); covered <= len(name) {
		l.name, l.isPrefix = name[:covered], true
	}
	return l
}

func allZero(b []byte) bool { return len(bytes.Trim(b, "\x00")) == 0 }

// anyAddress reports whether the entry has no condition on addresses.
func (e xtEntry) anyAddress() bool { return allZero(e.data[:4*e.addrSize]) }

// anyProtocol reports whether the entry has no condition on the protocol or on fragments.
func (e xtEntry) anyProtocol() bool {
	return e.uint16(e.protocolAt()) == 0 && e.data[e.flagsAt]&^e.gotoFlag == 0
}

// only reports whether the entry has these conditions on interfaces, and no other conditions.
func (e xtEntry) only(in, out link) bool {
	matches, _ := e.matches()
	return len(matches) == 0 && e.anyAddress() && e.anyProtocol() && e.link(xtIn) == in && e.link(xtOut) == out
}

func (e xtEntry) unconditional() bool { return e.only(link{}, link{}) }

// equal compares entries without their counters and the kernel's notes.
func (e xtEntry) equal(other xtEntry) bool {
	return bytes.Equal(e.data[:e.ipSize], other.data[:e.ipSize]) && bytes.Equal(e.data[e.matchesAt():], other.data[e.matchesAt():])
}

// These are the layout of struct xt_conntrack_mtinfo3, which revision 2 shares up to the states.
const (
	conntrackFlagsAt, conntrackNegatedAt, conntrackStatesAt = 146, 148, 150
	conntrackSize                                           = 164
	conntrackByState, conntrackStateAlias                   = 1 << 0, 1 << 13
)

// states returns the conntrack states that a match selects, if it has no other condition.
func (x xtExtension) states() (mask uint32, ok bool) {
	options := x.options()
	field := func(at int) uint32 { return uint32(binary.NativeEndian.Uint16(options[at:])) }

	if x.name() == "state" && len(options) >= 4 {
		return binary.NativeEndian.Uint32(options), true
	}
	if x.name() != "conntrack" || x.revision() < 2 || len(options) < conntrackStatesAt+2 {
		return 0, false
	}

	// The states above these bits say whether the connection is translated, which we cannot know.
	const plainStates = 1<<6 - 1
	mask = field(conntrackStatesAt)
	if field(conntrackFlagsAt)&^conntrackStateAlias != conntrackByState || mask&^plainStates != 0 {
		return 0, false
	}
	if field(conntrackNegatedAt)&conntrackByState != 0 {
		mask = ^mask
	}
	return mask, true
}

// accepting encodes a rule of [Rules.forwarding] exactly as iptables would, so that the rule stays
// the same when it is saved and restored.
func (v *xtVersion) accepting(r rule, bridge string) xtRule {
	e := xtEntry{v, make([]byte, v.matchesAt())}
	e.setConditions(xtIn, r.in, r.from)
	e.setConditions(xtOut, r.out, r.to)

	// The comment comes first, which tells the rule apart from the rule of Weave Net that begins with
	// the conntrack match.
	comment := make([]byte, 256)
	copy(comment, markPrefix+bridge)
	e.data = append(e.data, newExtension("comment", 0, comment)...)

	if r.state == established {
		options := make([]byte, conntrackSize)
		binary.NativeEndian.PutUint16(options[conntrackFlagsAt:], conntrackByState)
		binary.NativeEndian.PutUint16(options[conntrackStatesAt:], uint16(expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED))
		e.data = append(e.data, newExtension("conntrack", 3, options)...)
	}

	binary.NativeEndian.PutUint16(e.data[v.targetOffset():], uint16(len(e.data)))
	e.data = append(e.data, newExtension("", 0, make([]byte, 4))...)
	binary.NativeEndian.PutUint16(e.data[v.nextOffset():], uint16(len(e.data)))
	e.setVerdict(xtAccept)
	return xtRule{xtEntry: e, origin: xtAdded}
}

func (e xtEntry) setConditions(s xtSide, l link, n subnet) {
	if l.name != "" {
		name, mask := e.device(s)
		copy(name, l.pattern())
		copy(mask, bytes.Repeat([]byte{0xff}, len(l.name)))
		if !l.isPrefix {
			mask[len(l.name)] = 0xff
		}
	}
	if l.negated {
		e.data[e.flagsAt+1] |= s.notLink()
	}

	if n.prefix.IsValid() {
		addr, mask := e.address(s)
		copy(addr, n.prefix.Masked().Addr().AsSlice())
		copy(mask, net.CIDRMask(n.prefix.Bits(), 8*e.addrSize))
	}
	if n.negated {
		e.data[e.flagsAt+1] |= s.notAddress()
	}
}
