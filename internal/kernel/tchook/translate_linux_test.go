package tchook

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/bpf"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func randomProgram(r *rand.Rand, length int) []bpf.Instruction {
	program := []bpf.Instruction{bpf.StoreScratch{Src: bpf.RegX, N: 3}}
	for left := length - 1; left >= 0; left-- {
		value := []uint32{r.Uint32N(4), r.Uint32N(256), r.Uint32()}[r.IntN(3)]
		size := 1 << r.IntN(3)
		test := bpf.JumpTest(r.IntN(8))
		operation := []bpf.ALUOp{bpf.ALUOpAdd, bpf.ALUOpSub, bpf.ALUOpMul, bpf.ALUOpAnd, bpf.ALUOpOr, bpf.ALUOpXor}[r.IntN(6)]
		skip := func() uint8 { return uint8(r.IntN(min(left, 4) + 1)) }
		choices := []bpf.Instruction{
			bpf.LoadAbsolute{Off: r.Uint32N(66), Size: size}, bpf.LoadIndirect{Off: r.Uint32N(8), Size: size},
			bpf.LoadMemShift{Off: r.Uint32N(64)}, bpf.LoadExtension{Num: bpf.ExtLen}, bpf.LoadConstant{Dst: bpf.RegA, Val: value},
			bpf.StoreScratch{Src: bpf.RegA, N: 3}, bpf.LoadScratch{Dst: bpf.RegA, N: 3}, bpf.TXA{},
			bpf.LoadConstant{Dst: bpf.RegX, Val: value % 70}, bpf.ALUOpConstant{Op: operation, Val: value}, bpf.ALUOpX{Op: operation},
			bpf.Jump{Skip: uint32(skip())}, bpf.JumpIf{Cond: test, Val: value, SkipTrue: skip(), SkipFalse: skip()},
			bpf.JumpIfX{Cond: test, SkipTrue: skip(), SkipFalse: skip()}, bpf.RetConstant{Val: value},
		}
		program = append(program, choices[r.IntN(len(choices))])
	}
	return append(program, bpf.RetA{})
}

// TestTranslate compares the kernel's results for translated programs with those of an interpreter for classic BPF.
func TestTranslate(t *testing.T) {
	if !labtest.RequireKernel(t, lab.TCX) {
		return
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		classic := randomProgram(r, 1+r.IntN(20))
		vm, err := bpf.NewVM(classic)
		require.NoError(t, err)
		raw, err := bpf.Assemble(classic)
		require.NoError(t, err)
		code, err := translate(raw)
		require.NoError(t, err)
		program, err := load("", code)
		require.NoError(t, err, "%v", classic)
		for range 5 {
			frame := make([]byte, 64)
			for i := range frame {
				frame[i] = byte(r.Uint32() >> r.IntN(32))
			}
			want, err := vm.Run(frame)
			require.NoError(t, err)
			got, _, err := program.Test(frame)
			require.NoError(t, err)
			require.Equal(t, uint32(want), got, "%v on %x", classic, frame)
		}
		require.NoError(t, program.Close())
	}
}

func FuzzParseFilter(f *testing.F) {
	f.Add(append(filterHeader(Ingress(1), checksPriority), kind("bpf")...))
	f.Fuzz(func(t *testing.T, message []byte) {
		filter, _ := parseFilter(message)
		_, _ = translate(decode(filter.Ops))
		_, _ = translate(decode(message))
	})
}
