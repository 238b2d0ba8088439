package checks

import (
	"encoding/binary"
	"net"
	"net/netip"
)

// A Chain is a list of rules, which are evaluated in order. A frame that reaches the end of a check's
// outermost chain passes the check.
type Chain struct {
	Name  string // chains with the same name are equal
	Rules []Rule
}

// A Rule applies its action to the frames for which all tests are true.
type Rule struct {
	Tests  []Test
	Action Action
	Chain  Chain // for Call
}

// An Action is the effect of a [Rule].
type Action uint8

// The actions.
const (
	Drop   Action = iota
	Pass          // the frame has passed this check, and continues with the next check
	Call          // evaluate Rule.Chain, and then continue with the next rule
	Return        // skip the rest of this chain
)

func chain(name string, rules ...Rule) Chain { return Chain{name, rules} }

func drop(tests ...Test) Rule          { return Rule{Tests: tests, Action: Drop} }
func pass(tests ...Test) Rule          { return Rule{Tests: tests, Action: Pass} }
func call(c Chain, tests ...Test) Rule { return Rule{Tests: tests, Action: Call, Chain: c} }
func returnIf(tests ...Test) Rule      { return Rule{Tests: tests, Action: Return} }

// A Test is a [Match], [EtherType], [Own], [OwnTarget], [Allowed] or [Vouched]. It is false if the frame is too short for
// its fields.
type Test interface{ isTest() }

// Match is true if a field has any of the values. Only the bits in Mask count, unless Mask is nil.
type Match struct {
	Field  Field
	Mask   []byte
	Values [][]byte
}

// EtherType is true if the frame has any of the types, either without a VLAN tag or after its outer tag. It
// must be the only test of its rule, because nft would otherwise omit it from a saved ruleset.
type EtherType struct {
	Types    []uint16
	Untagged bool // the test is false for a frame with a tag
}

func etherType(types ...uint16) EtherType { return EtherType{types, false} }
func untagged(types ...uint16) EtherType  { return EtherType{types, true} }

// Own is true if the field MAC has the port's MAC address, and the field Addr has one of the port's IP
// addresses. Addr may be zero.
type Own struct {
	MAC, Addr Field
	Type      uint16 // the EtherType of the frames that reach the test
}

// OwnTarget is true if the field [Target] has one of the port's IPv6 addresses. It must be the only test of
// a rule with the action Pass.
type OwnTarget struct{}

// Allowed is true if a field has one of the addresses that [Port.Matches] lists. It must be the only test of a rule
// with the action Return, after which the chain drops all frames.
type Allowed struct{ Field Field }

func (Allowed) isTest()   {}
func (Match) isTest()     {}
func (EtherType) isTest() {}
func (Own) isTest()       {}
func (OwnTarget) isTest() {}

// A Field is a range of bytes in a frame. The kernel removes the outer VLAN tag before the checks run, so
// that tag does not count.
type Field struct{ Offset, Size int }

// shifted returns the field that starts n bytes later.
func (f Field) shifted(n int) Field { return Field{f.Offset + n, f.Size} }

// is matches a field of one or two bytes that has any of the values.
func (f Field) is(values ...uint16) Match {
	m := Match{Field: f}
	for _, v := range values {
		m.Values = append(m.Values, binary.BigEndian.AppendUint16(nil, v)[2-f.Size:])
	}
	return m
}

// equals matches a field of any size.
func (f Field) equals(value []byte) Match { return f.masked(nil, value) }

func (f Field) masked(mask, value []byte) Match { return Match{f, mask, [][]byte{value}} }

// in matches an IP address in a subnet. It reads only the bytes that the prefix covers.
func (f Field) in(subnet netip.Prefix) Match {
	size := max(1, (subnet.Bits()+7)/8)
	m := Field{f.Offset, size}.equals(subnet.Masked().Addr().AsSlice()[:size])
	if subnet.Bits() != 8*size {
		m.Mask = net.CIDRMask(subnet.Bits(), subnet.Addr().BitLen())[:size]
	}
	return m
}
