package steer

import (
	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"
)

type register uint8

const (
	r0 register = iota // results
	r1                 // r1 to r5 hold arguments; calls and packet loads overwrite them
	r2
	r3
	r4
	_
	r6 // packet loads expect the context here
	r7
	r8
	_
	frame // the frame pointer
)

// instruction is struct bpf_insn.
type instruction struct {
	code      uint8
	registers uint8
	offset    int16
	value     int32
}

// A label names the target of jumps.
type label string

// An assembler builds a program whose jumps all lead forward.
type assembler struct {
	code    []instruction
	pending map[label][]int // the indexes of the jumps to each label that has not been placed yet
}

func (a *assembler) emit(code uint8, dst, src register, offset int16, value int32) {
	registers := uint8(src<<4 | dst)
	if cpu.IsBigEndian {
		registers = uint8(dst<<4 | src)
	}
	a.code = append(a.code, instruction{code, registers, offset, value})
}

// place sets a label at the next instruction.
func (a *assembler) place(l label) {
	for _, at := range a.pending[l] {
		a.code[at].offset = int16(len(a.code) - at - 1)
	}
	delete(a.pending, l)
}

// jumpIf compares r0 with a value, using a condition such as BPF_JEQ.
func (a *assembler) jumpIf(condition uint8, value int32, to label) {
	a.pending[to] = append(a.pending[to], len(a.code))
	a.emit(unix.BPF_JMP|condition, r0, 0, 0, value)
}

func (a *assembler) jump(to label) { a.jumpIf(unix.BPF_JA, 0, to) }

// compute applies an operation such as BPF_ADD to a register and a constant.
func (a *assembler) compute(operation uint8, dst register, value int32) {
	a.emit(unix.BPF_ALU64|operation, dst, 0, 0, value)
}

// combine applies an operation to two registers.
func (a *assembler) combine(operation uint8, dst, src register) {
	a.emit(unix.BPF_ALU64|operation|unix.BPF_X, dst, src, 0, 0)
}

// load reads a big-endian number of a size such as BPF_H from the packet into r0. If the packet is too
// short, the program returns 0.
func (a *assembler) load(size uint8, offset int32) {
	a.emit(unix.BPF_LD|unix.BPF_ABS|size, 0, 0, 0, offset)
}

// loadAfter is like load, but adds a register to the offset.
func (a *assembler) loadAfter(size uint8, base register, offset int32) {
	a.emit(unix.BPF_LD|unix.BPF_IND|size, 0, base, 0, offset)
}

// store writes a register to a slot of the stack.
func (a *assembler) store(slot int16, src register) {
	a.emit(unix.BPF_STX|unix.BPF_MEM|unix.BPF_DW, frame, src, slot, 0)
}

// dereference reads the 64 bits to which a register points into r0.
func (a *assembler) dereference(pointer register) {
	a.emit(unix.BPF_LDX|unix.BPF_MEM|unix.BPF_DW, r0, pointer, 0, 0)
}

// pointTo sets a register to the address of a slot of the stack.
func (a *assembler) pointTo(dst register, slot int16) {
	a.combine(unix.BPF_MOV, dst, frame)
	a.compute(unix.BPF_ADD, dst, int32(slot))
}

// callMap calls a helper function with a map as its first argument.
func (a *assembler) callMap(helper int32, fd int) {
	a.emit(unix.BPF_LD|unix.BPF_IMM|unix.BPF_DW, r1, unix.BPF_PSEUDO_MAP_FD, 0, int32(fd))
	a.emit(0, 0, 0, 0, 0) // the upper half of the 64-bit constant
	a.emit(unix.BPF_JMP|unix.BPF_CALL, 0, 0, 0, helper)
}

func (a *assembler) exit() { a.emit(unix.BPF_JMP|unix.BPF_EXIT, 0, 0, 0, 0) }
