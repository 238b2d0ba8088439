package tcchecks

import (
	"slices"

	"github.com/cilium/ebpf/asm"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
)

// A seal is a pair of eBPF programs that stop the frames of a port unless nftables rules help them through.
// It protects a workload whose lists are too complex to repeat in tc, by making its port useless while the
// rules are missing. The programs are the same for all ports.

// Released is the packet priority with which a frame passes [SealReceived]. The lowest byte does not count,
// so each source of lists can have its own value.
const Released = 0x6f770001

// Sealed starts the source address of a sealed frame. The bridge may learn that address, so the value is
// neither a multicast prefix nor a locally administered prefix, which a workload could have.
const Sealed = 0xfcff

// skbPriority is an offset in struct __sk_buff.
const skbPriority = 32

// SealSent returns the program for the frames that a workload sends. It addresses each frame to the
// workload itself, so the bridge discards the frame unless a rule restores its header:
//
//	before: destination (6 bytes)  workload (6)  EtherType (2)
//	after:  workload (6)           Sealed (2)    destination (6)
//
// The spoof guard must run first. It ensures that the source is the workload's address, and that the frame
// is IP or ARP without a VLAN tag.
//
// The obvious alternative is a mark that every exit drops, but that would need a filter on every other port
// and tunnel. Only the Ethernet header can hold the seal, because recent kernels do not let bridge rules
// write to the IP header.
func SealSent() asm.Instructions {
	// On the stack, the old header starts 8 bytes into the new header, so that the destination is in place already.
	const sealed, original, sourceAt = -24, -16, 6
	copyHeader := func(helper asm.BuiltinFunc, stack int32) asm.Instructions {
		return asm.Instructions{
			asm.Mov.Reg(asm.R1, asm.R6),
			asm.Mov.Imm(asm.R2, 0),
			asm.Mov.Reg(asm.R3, asm.RFP),
			asm.Add.Imm(asm.R3, stack),
			asm.Mov.Imm(asm.R4, checks.HeaderSize),
			asm.Mov.Imm(asm.R5, 0),
			helper.Call(),
			asm.JNE.Imm(asm.R0, 0, "drop"),
		}
	}
	var rewrite asm.Instructions
	for i := int16(0); i < 6; i += 2 {
		rewrite = append(rewrite,
			asm.LoadMem(asm.R1, asm.RFP, original+sourceAt+i, asm.Half),
			asm.StoreMem(asm.RFP, sealed+i, asm.R1, asm.Half))
	}
	rewrite = append(rewrite, asm.StoreImm(asm.RFP, sealed+sourceAt, int64(networkOrder(Sealed)), asm.Half))
	return slices.Concat(
		asm.Instructions{asm.Mov.Reg(asm.R6, asm.R1)},
		copyHeader(asm.FnSkbLoadBytes, original),
		rewrite,
		copyHeader(asm.FnSkbStoreBytes, sealed),
		nextOrDrop(),
	)
}

// SealReceived returns the program for the frames that a workload receives. A frame passes only if a rule
// has set its priority to [Released].
func SealReceived() asm.Instructions {
	return append(asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, skbPriority, asm.Word),
		asm.RSh.Imm(asm.R2, 8),
		asm.JNE.Imm(asm.R2, Released>>8, "drop"),
		asm.Mov.Imm(asm.R2, 0),
		asm.StoreMem(asm.R1, skbPriority, asm.R2, asm.Word),
	}, nextOrDrop()...)
}

// nextOrDrop ends a program. Later filters see the frame, unless the program jumps to the label "drop".
func nextOrDrop() asm.Instructions {
	return asm.Instructions{
		asm.Mov.Imm(asm.R0, signedNext),
		asm.Return(),
		asm.Mov.Imm(asm.R0, int32(resultDrop)).WithSymbol("drop"),
		asm.Return(),
	}
}
