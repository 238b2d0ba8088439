// Package tcchecks renders the checks of a port as tc programs in direct-action mode; see package checks.
// It only builds programs, and does not load or attach them.
//
// The checks become classic BPF, which needs no privileges and loads without the verifier. Package tchook
// translates it for tcx. A program either drops a frame, or leaves the decision to the next filter.
package tcchecks

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"

	"golang.org/x/net/bpf"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
)

// The results of a program.
const (
	resultNext uint32 = math.MaxUint32 // TC_ACT_UNSPEC
	resultDrop uint32 = 2              // TC_ACT_SHOT
	// resultDiscard is TC_ACT_STOLEN, which drops a frame without counting it. A port with guards uses it for the
	// other checks, which drop ordinary frames, such as the broadcasts of other networks.
	resultDiscard uint32 = 4

	signedNext = -1 // resultNext as an operand of eBPF
)

// Sent returns the program for the ingress hook of a port, or nil if the port needs no program there.
func Sent(p checks.Port) []bpf.Instruction {
	program := Compile(p, p.Sent())
	if p.Spoof || len(p.AddressRanges) > 0 {
		return slices.Insert(program, 0, bpf.Instruction(spoofMark))
	}
	return program
}

// spoofMark starts the programs that check source addresses. It has no effect.
var spoofMark = bpf.LoadConstant{Dst: bpf.RegX, Val: 0x6f777370} // "owsp"

// ChecksSources reports whether a program from the kernel is a result of [Sent] with the spoof guard or the
// address guard.
func ChecksSources(program []bpf.RawInstruction) bool {
	mark, _ := spoofMark.Assemble() // the instruction is valid
	return slices.Contains(program, mark)
}

// Received returns the program for the egress hook of a port, or nil if the port needs no program there.
func Received(p checks.Port) []bpf.Instruction { return Compile(p, p.Received()) }

// Compile returns a program that applies a list of checks with the addresses of a port, or nil if the list
// is empty.
func Compile(p checks.Port, list []checks.Chain) []bpf.Instruction {
	if len(list) == 0 {
		return nil
	}
	c := compiler{port: p, jumps: map[label]label{}}
	counted := c.emit(bpf.RetConstant{Val: resultDrop})
	uncounted := counted
	guards := p.Guards()
	if len(guards) > 0 {
		uncounted = c.emit(bpf.RetConstant{Val: resultDiscard})
	}

	start := c.emit(bpf.RetConstant{Val: resultNext})
	for _, check := range slices.Backward(list) {
		c.pass = start
		c.drop = uncounted
		if slices.ContainsFunc(guards, func(guard checks.Chain) bool { return guard.Name == check.Name }) {
			c.drop = counted
		}
		start = c.chain(check, checks.HeaderSize, start)
	}
	c.continueAt(start)
	slices.Reverse(c.reversed)
	return c.reversed
}

// A compiler emits a program from its end. Classic BPF only jumps forward, so the target of each jump is
// known by the time the jump is emitted. The methods take the labels at which their code continues, and
// return the label at which it starts.
type compiler struct {
	port       checks.Port
	reversed   []bpf.Instruction
	drop, pass label           // where the current check ends
	jumps      map[label]label // the latest unconditional jump to each distant label
}

// A label is the index of an instruction in compiler.reversed.
type label int

// chain inlines a chain. The frames that reach it are known to have at least length bytes.
func (c *compiler) chain(chain checks.Chain, length int, end label) label {
	next := end
	for _, rule := range slices.Backward(chain.Rules) {
		next = c.rule(rule, length, next, end)
	}
	return next
}

func (c *compiler) rule(r checks.Rule, length int, nextRule, chainEnd label) label {
	needed := length
	for _, t := range r.Tests {
		needed = max(needed, lengthFor(t))
	}
	var start label
	switch r.Action {
	case checks.Drop:
		start = c.drop
	case checks.Pass:
		start = c.pass
	case checks.Return:
		start = chainEnd
	case checks.Call:
		start = c.chain(r.Chain, needed, nextRule)
	}
	for _, t := range slices.Backward(r.Tests) {
		start = c.test(t, start, nextRule)
	}
	if needed == length {
		return start
	}
	// A load beyond the end of the frame would end the program with 0, which accepts the frame.
	c.jumpIf(bpf.JumpGreaterOrEqual, uint32(needed), start, nextRule)
	return c.emit(bpf.LoadExtension{Num: bpf.ExtLen})
}

// lengthFor returns the length that a frame must have for a test.
func lengthFor(t checks.Test) int {
	end := func(f checks.Field) int { return f.Offset + f.Size }
	switch t := t.(type) {
	case checks.Match:
		return end(t.Field)
	case checks.Own:
		return max(end(t.MAC), end(t.Addr))
	case checks.OwnTarget:
		return end(checks.Target)
	case checks.Allowed:
		return end(t.Field)
	}
	return checks.HeaderSize
}

func (c *compiler) test(t checks.Test, yes, no label) label {
	switch t := t.(type) {
	case checks.Match:
		return c.match(t, yes, no)
	case checks.EtherType:
		if t.Untagged {
			c.jumpIf(bpf.JumpEqual, 0, yes, no)
			yes = c.emit(bpf.LoadExtension{Num: bpf.ExtVLANTagPresent})
		}
		m := checks.Match{Field: checks.Field{Offset: checks.HeaderSize - 2, Size: 2}}
		for _, etherType := range t.Types {
			m.Values = append(m.Values, binary.BigEndian.AppendUint16(nil, etherType))
		}
		return c.match(m, yes, no)
	case checks.Own:
		if len(c.port.MAC) != t.MAC.Size {
			return no
		}
		if t.Addr.Size > 0 {
			yes = c.match(anyOf(t.Addr, c.port.Addrs), yes, no)
		}
		return c.match(checks.Match{Field: t.MAC, Values: [][]byte{c.port.MAC}}, yes, no)
	case checks.OwnTarget:
		return c.match(anyOf(checks.Target, c.port.Addrs), yes, no)
	case checks.Allowed:
		for _, m := range slices.Backward(c.port.Matches(t)) {
			no = c.match(m, yes, no)
		}
		return no
	case checks.Vouched:
		const packetHost = 0
		c.jumpIf(bpf.JumpEqual, packetHost, yes, no)
		return c.emit(bpf.LoadExtension{Num: bpf.ExtType})
	}
	return c.drop
}

// anyOf matches the addresses that have the size of the field.
func anyOf(f checks.Field, addrs []netip.Addr) checks.Match {
	m := checks.Match{Field: f}
	for _, addr := range addrs {
		if addr.BitLen() == 8*f.Size {
			m.Values = append(m.Values, addr.AsSlice())
		}
	}
	return m
}

// match loads the first word of a field once, and compares it with the first word of each value. Values
// that share that word are then compared in the rest of the field.
func (c *compiler) match(m checks.Match, yes, no label) label {
	switch {
	case len(m.Values) == 0:
		return no
	case m.Field.Size == 0, m.Mask != nil && slices.Max(m.Mask) == 0:
		return yes
	}
	size := min(m.Field.Size, 4)
	if size == 3 {
		size = 2
	}
	rest := checks.Match{Field: checks.Field{Offset: m.Field.Offset + size, Size: m.Field.Size - size}}
	if m.Mask != nil {
		rest.Mask = m.Mask[size:]
	}
	var words []uint32
	tails := map[uint32][][]byte{}
	for _, value := range m.Values {
		word := number(value[:size])
		if tails[word] == nil {
			words = append(words, word)
		}
		tails[word] = append(tails[word], value[size:])
	}
	next := no
	for _, word := range slices.Backward(words) {
		rest.Values = tails[word]
		next = c.jumpIf(bpf.JumpEqual, word, c.match(rest, yes, no), next)
	}
	if m.Mask != nil {
		c.emit(bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: number(m.Mask[:size])})
	}
	return c.emit(bpf.LoadAbsolute{Off: uint32(m.Field.Offset), Size: size})
}

// number decodes up to four bytes in network byte order.
func number(b []byte) (n uint32) {
	for _, digit := range b {
		n = n<<8 | uint32(digit)
	}
	return n
}

func (c *compiler) emit(i bpf.Instruction) label {
	c.reversed = append(c.reversed, i)
	return label(len(c.reversed) - 1)
}

// distance returns how many instructions the next emitted instruction must skip to reach a label.
func (c *compiler) distance(to label) int { return len(c.reversed) - 1 - int(to) }

// continueAt makes the next emitted instruction continue at a label, and returns a label with the same effect.
func (c *compiler) continueAt(to label) label {
	if c.distance(to) == 0 {
		return to
	}
	return c.emit(bpf.Jump{Skip: uint32(c.distance(to))})
}

// jumpIf emits a conditional jump. Its distances have only 8 bits, so it reaches distant labels via an
// unconditional jump.
func (c *compiler) jumpIf(condition bpf.JumpTest, value uint32, yes, no label) label {
	yes = c.within(math.MaxUint8-1, yes) // leaves room for the jump to no
	no = c.within(math.MaxUint8, no)
	return c.emit(bpf.JumpIf{Cond: condition, Val: value, SkipTrue: uint8(c.distance(yes)), SkipFalse: uint8(c.distance(no))})
}

// within returns a label with the same effect that is at most at a distance. Most rules end at the same few labels, so
// they share the jumps that lead there.
func (c *compiler) within(distance int, to label) label {
	if c.distance(to) <= distance {
		return to
	}
	if jump, exists := c.jumps[to]; !exists || c.distance(jump) > distance {
		c.jumps[to] = c.continueAt(to)
	}
	return c.jumps[to]
}
