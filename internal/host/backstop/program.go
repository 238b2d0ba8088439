package backstop

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/net/bpf"

	"github.com/overweave/overweave/internal/link/netmac"
)

// The results of a tc program in direct-action mode.
const (
	pass uint32 = 0xffffffff // TC_ACT_UNSPEC: later filters still see the frame
	drop uint32 = 2          // TC_ACT_SHOT
)

// signature is the first instruction of our programs. It has no effect, and tells them from other filters.
var signature = bpf.LoadConstant{Dst: bpf.RegX, Val: 0x6f776e74} // "ownt"

// Offsets in an Ethernet frame.
const destinationAt, sourceAt, typeAt, packetAt = 0, 6, 12, 14

// EtherTypes.
const typeIPv4, typeIPv6, typeVLAN, typeQinQ = 0x0800, 0x86dd, 0x8100, 0x88a8

// A test compares some bits of a value.
type test struct {
	load        bpf.Instruction
	mask, value uint32
	length      int // that the frame must have for load
}

// untagged is needed because the kernel has removed the outer VLAN tag from the frame's data.
var untagged = test{load: bpf.LoadExtension{Num: bpf.ExtVLANTagPresent}, mask: 1}

// A clause gives its result to the frames that pass all tests.
type clause struct {
	tests  []test
	result uint32
}

// equals returns the tests for bytes at an offset. A nil mask selects all bits.
func equals(offset int, value, mask []byte) (tests []test) {
	number := func(b []byte) uint32 { return binary.BigEndian.Uint32(slices.Concat(make([]byte, 4-len(b)), b)) }
	if mask == nil {
		mask = slices.Repeat([]byte{0xff}, len(value))
	}
	for at := 0; at < len(value); {
		size := min(4, len(value)-at)
		if size == 3 {
			size = 2
		}
		tests = append(tests, test{
			load: bpf.LoadAbsolute{Off: uint32(offset + at), Size: size}, length: offset + at + size,
			mask: number(mask[at : at+size]), value: number(value[at : at+size]),
		})
		at += size
	}
	return tests
}

// inBlock tests whether the MAC address at an offset belongs to an IPv4 subnet.
func inBlock(offset int, subnet netip.Prefix) []test {
	first, mask := netmac.Block(subnet)
	return equals(offset, first, mask)
}

// program returns the program for the frames that a workload sends, or for the frames that it receives.
func (f Filter) program(sent bool) []bpf.Instruction {
	multicast := equals(destinationAt, []byte{1}, []byte{1})
	// Members receive the switch's multicast queries, so no workload may send such a frame.
	queries := func(result uint32) (list []clause) {
		for _, q := range netmac.Queries {
			tests := slices.Concat(multicast, hasType(q.EtherType))
			for _, field := range q.Fields {
				tests = append(tests, equals(packetAt+field.Offset, field.Value, field.Mask)...)
			}
			if result == pass {
				tests = append(tests, untagged)
			}
			list = append(list, clause{tests, result})
		}
		return list
	}
	if !f.Network.IsValid() {
		clauses := []clause{{inBlock(sourceAt, f.Range), drop}}
		if sent && !f.IsBridge {
			clauses = append(clauses, queries(drop)...)
		}
		return compile(clauses, pass)
	}
	fromMember := inBlock(sourceAt, f.Network)
	unicast, flooded := slices.Concat(fromMember, inBlock(destinationAt, f.Network)), slices.Concat(fromMember, multicast)
	switch {
	case sent:
		return compile(slices.Concat([]clause{{unicast, pass}}, queries(drop), []clause{{flooded, pass}}), drop)
	case f.IsHost:
		return compile(slices.Concat(f.sourceChecks(unicast, flooded), queries(pass), dropIP(), []clause{{unicast, pass}, {flooded, pass}}), drop)
	}
	return compile(slices.Concat([]clause{{unicast, pass}}, queries(pass), []clause{{flooded, pass}}), drop)
}

func hasType(etherType uint16) []test {
	return equals(typeAt, binary.BigEndian.AppendUint16(nil, etherType), nil)
}

// sourceChecks returns clauses that pass the IP packets with a source address that a member may use, if
// the frame passes one of the lists of tests.
func (f Filter) sourceChecks(frames ...[]test) (list []clause) {
	const source4At, source6At = packetAt + 12, packetAt + 8
	sources := []netip.Prefix{f.Network, f.Network6, netip.MustParsePrefix("fe80::/10"), netip.MustParsePrefix("0.0.0.0/32"), netip.MustParsePrefix("::/128")}
	for _, subnet := range slices.DeleteFunc(sources, func(p netip.Prefix) bool { return !p.IsValid() }) {
		etherType, offset := uint16(typeIPv4), source4At
		if subnet.Addr().Is6() {
			etherType, offset = typeIPv6, source6At
		}
		source := equals(offset, subnet.Masked().Addr().AsSlice(), net.CIDRMask(subnet.Bits(), subnet.Addr().BitLen()))
		for _, frame := range frames {
			list = append(list, clause{slices.Concat(hasType(etherType), source, frame), pass})
		}
	}
	return list
}

// dropIP returns clauses that drop IP packets, including those behind a second VLAN tag.
func dropIP() (list []clause) {
	for _, etherType := range []uint16{typeIPv4, typeIPv6, typeVLAN, typeQinQ} {
		list = append(list, clause{hasType(etherType), drop})
	}
	return list
}

// compile returns a program that gives the result of the first matching clause.
func compile(clauses []clause, otherwise uint32) []bpf.Instruction {
	program := []bpf.Instruction{signature}
	for _, c := range clauses {
		program = append(program, c.compile()...)
	}
	return append(program, bpf.RetConstant{Val: otherwise})
}

// compile builds the instructions from the end, so that the distance to the next clause is always known.
func (c clause) compile() []bpf.Instruction {
	code := []bpf.Instruction{bpf.RetConstant{Val: c.result}}
	for _, t := range slices.Backward(c.tests) {
		code = slices.Insert(code, 0, []bpf.Instruction{
			t.load,
			bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: t.mask},
			bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: t.value, SkipTrue: uint8(len(code))},
		}...)
		// A load beyond the end of the frame would end the program with 0, which accepts the frame.
		if t.length > packetAt {
			code = slices.Insert(code, 0, []bpf.Instruction{
				bpf.LoadExtension{Num: bpf.ExtLen},
				bpf.JumpIf{Cond: bpf.JumpLessThan, Val: uint32(t.length), SkipTrue: uint8(len(code))},
			}...)
		}
	}
	return code
}
