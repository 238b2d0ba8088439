package tchook

import (
	"fmt"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// The registers of a translated program. The instructions that load from the frame need the context in R6, and
// return their result in R0.
const regA, regContext, regX, regSaved = asm.R0, asm.R6, asm.R7, asm.R8

// The fields of a classic opcode. eBPF uses the same values for sizes and operations.
const classMask, sizeMask, operationMask = 0x07, 0x18, 0xf0

// contextFields are the offsets in struct __sk_buff for the extensions of classic BPF that translate supports.
var contextFields = map[bpf.Extension]int16{bpf.ExtLen: 0, bpf.ExtType: 4, bpf.ExtMark: 8, bpf.ExtVLANTagPresent: 20}

// translate returns the eBPF program that does the same as a classic program, because tcx accepts only eBPF. Both end with
// the result 0 if they load from beyond the end of the frame.
func translate(classic []bpf.RawInstruction) (asm.Instructions, error) {
	code := asm.Instructions{asm.Mov.Reg(regContext, asm.R1), asm.Mov.Imm(regA, 0), asm.Mov.Imm(regX, 0)}
	// The verifier rejects unreachable instructions. Classic jumps go forward, so one pass finds them.
	reachable := map[int]bool{0: true}
	for at, raw := range classic {
		if !reachable[at] {
			continue
		}
		skip := func(count int) (label string) {
			reachable[at+1+count] = true
			return fmt.Sprint(at + 1 + count)
		}
		translated := translateInstruction(raw, skip)
		if translated == nil {
			return nil, fmt.Errorf("translate instruction %d to eBPF: %v is not supported", at, raw.Disassemble())
		}
		if class := raw.Op & classMask; class != unix.BPF_JMP && class != unix.BPF_RET {
			reachable[at+1] = true
		}
		translated[0] = translated[0].WithSymbol(fmt.Sprint(at))
		code = append(code, translated...)
	}
	return code, nil
}

// translateInstruction returns nil for an unsupported instruction. skip returns the label for a jump over some instructions.
func translateInstruction(raw bpf.RawInstruction, skip func(count int) string) asm.Instructions {
	k, size := int32(raw.K), asm.Size(raw.Op&sizeMask)
	register := map[bpf.Register]asm.Register{bpf.RegA: regA, bpf.RegX: regX}
	scratch := func(n int) int16 { return int16(-4 - 4*n) }
	alu, jump := asm.ALUOp(raw.Op&operationMask), asm.JumpOp(raw.Op&operationMask)
	switch i := raw.Disassemble().(type) {
	case bpf.LoadConstant:
		return asm.Instructions{asm.Mov.Imm32(register[i.Dst], k)}
	case bpf.LoadScratch:
		return asm.Instructions{asm.LoadMem(register[i.Dst], asm.RFP, scratch(i.N), asm.Word)}
	case bpf.StoreScratch:
		return asm.Instructions{asm.StoreMem(asm.RFP, scratch(i.N), register[i.Src], asm.Word)}
	case bpf.LoadAbsolute:
		return asm.Instructions{asm.LoadAbs(k, size)}
	case bpf.LoadIndirect:
		return asm.Instructions{asm.LoadInd(regA, regX, k, size)}
	case bpf.LoadMemShift:
		return asm.Instructions{
			asm.Mov.Reg(regSaved, regA), asm.LoadAbs(k, asm.Byte), asm.And.Imm32(regA, 0xf), asm.LSh.Imm32(regA, 2),
			asm.Mov.Reg(regX, regA), asm.Mov.Reg(regA, regSaved),
		}
	case bpf.LoadExtension:
		if offset, ok := contextFields[i.Num]; ok {
			return asm.Instructions{asm.LoadMem(regA, regContext, offset, asm.Word)}
		}
	case bpf.ALUOpConstant:
		return asm.Instructions{alu.Imm32(regA, k)}
	case bpf.ALUOpX:
		if i.Op != bpf.ALUOpDiv && i.Op != bpf.ALUOpMod { // only classic BPF ends at a division by zero
			return asm.Instructions{alu.Reg32(regA, regX)}
		}
	case bpf.Jump:
		return asm.Instructions{asm.Ja.Label(skip(int(i.Skip)))}
	case bpf.JumpIf:
		return asm.Instructions{jump.Imm32(regA, k, skip(int(raw.Jt))), asm.Ja.Label(skip(int(raw.Jf)))}
	case bpf.JumpIfX:
		return asm.Instructions{jump.Reg32(regA, regX, skip(int(raw.Jt))), asm.Ja.Label(skip(int(raw.Jf)))}
	case bpf.RetConstant:
		return asm.Instructions{asm.Mov.Imm32(regA, k), asm.Return()}
	case bpf.RetA:
		return asm.Instructions{asm.Return()}
	case bpf.TAX:
		return asm.Instructions{asm.Mov.Reg(regX, regA)}
	case bpf.TXA:
		return asm.Instructions{asm.Mov.Reg(regA, regX)}
	}
	return nil
}
