package tchook

import (
	"github.com/cilium/ebpf/asm"
	"golang.org/x/net/bpf"
)

// Classic returns the filter's classic BPF program, which is empty if the filter has none.
func (f Filter) Classic() []bpf.RawInstruction { return decode(f.Ops) }

// Inline returns a tcx program that runs code only for the frames that pass the checks of a filter. It
// leaves the other frames to the filter, which runs later and drops them. A program that redirects frames
// would otherwise skip the filter.
func Inline(checks []bpf.RawInstruction, code asm.Instructions) (asm.Instructions, error) {
	const checked, passed = "inline: checked", "inline: passed"
	program, err := translate(checks)
	if err != nil {
		return nil, err
	}
	program = append(jumpOnReturn(program, checked),
		asm.JEq.Imm32(regA, next, passed).WithSymbol(checked),
		asm.Mov.Imm(asm.R0, next),
		asm.Return(),
		asm.Mov.Reg(asm.R1, regContext).WithSymbol(passed))
	return append(program, code...), nil
}

// jumpOnReturn makes a translated program continue at a label with its result in regA.
func jumpOnReturn(program asm.Instructions, label string) asm.Instructions {
	for i, instruction := range program {
		if instruction.OpCode == asm.Return().OpCode {
			program[i] = asm.Ja.Label(label).WithSymbol(instruction.Symbol())
		}
	}
	return program
}
