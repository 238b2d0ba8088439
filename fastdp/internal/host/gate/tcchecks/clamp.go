package tcchecks

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cilium/ebpf/asm"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
)

// The registers of the clamp. Helper calls preserve them.
const (
	regFrame  = asm.R6 // struct __sk_buff
	regTCP    = asm.R7 // the offset of the TCP header in the frame
	regOption = asm.R8 // the offset of the current TCP option in the frame
	regEnd    = asm.R9 // the offset at which the TCP options end
)

// The stack of the clamp holds the highest permitted MSS, and the bytes that were last read from the frame.
const stackLimit, stackBytes = -8, -24

const (
	ipv4Header, ipv6Header, tcpHeader, mssOption = 20, 40, 20, 4 // sizes in bytes

	// maxOptions is how many TCP options the clamp examines, including padding. Old kernels allow
	// no loops, and the MSS is normally the first option.
	maxOptions = 8
)

// Clamp returns a program that lowers the maximum segment size (MSS) in TCP SYN segments to fit an
// MTU. A virtual machine chooses its own MTU, and a bridge drops oversized frames without an ICMP
// error, so path MTU discovery cannot help a guest that ignores the MTU in its lease.
//
// The program works on both hooks, and never drops a frame. It does not read the Ethernet header,
// which [SealSent] may have overwritten. It skips packets with IPv6 extension headers.
func Clamp(mtu int) asm.Instructions {
	return slices.Concat(
		asm.Instructions{asm.Mov.Reg(regFrame, asm.R1)},
		findTCP(mtu),
		requireSYN(),
		findMSS(),
		lowerMSS(),
		asm.Instructions{asm.Mov.Imm(asm.R0, signedNext).WithSymbol("done"), asm.Return()},
	)
}

// findTCP sets regTCP and stackLimit.
func findTCP(mtu int) asm.Instructions {
	const (
		skbProtocol                          = 16 // an offset in struct __sk_buff
		typeIPv4, typeIPv6, protocolTCP      = 0x0800, 0x86dd, 6
		fragmentAt, protocolAt, nextHeaderAt = 6, 9, 6
		fragmentOffset                       = 0x1fff
	)
	return slices.Concat(
		asm.Instructions{asm.Mov.Imm(regTCP, checks.HeaderSize)},
		readFrame(regTCP, protocolAt+1),
		asm.Instructions{
			asm.LoadMem(asm.R1, regFrame, skbProtocol, asm.Word),
			asm.JEq.Imm(asm.R1, networkOrder(typeIPv6), "ipv6"),
			asm.JNE.Imm(asm.R1, networkOrder(typeIPv4), "done"),

			loadRead(asm.R1, protocolAt, asm.Byte),
			asm.JNE.Imm(asm.R1, protocolTCP, "done"),
			loadRead(asm.R1, fragmentAt, asm.Half),
			asm.JSet.Imm(asm.R1, networkOrder(fragmentOffset), "done"),
			loadRead(asm.R1, 0, asm.Byte), // the header's length in 32-bit words
			asm.And.Imm(asm.R1, 0x0f),
			asm.LSh.Imm(asm.R1, 2),
			asm.JLT.Imm(asm.R1, ipv4Header, "done"),
			asm.Add.Reg(regTCP, asm.R1),
			asm.Mov.Imm(asm.R1, int32(mtu-ipv4Header-tcpHeader)),
			asm.Ja.Label("tcp"),

			loadRead(asm.R1, nextHeaderAt, asm.Byte).WithSymbol("ipv6"),
			asm.JNE.Imm(asm.R1, protocolTCP, "done"),
			asm.Add.Imm(regTCP, ipv6Header),
			asm.Mov.Imm(asm.R1, int32(mtu-ipv6Header-tcpHeader)),

			asm.StoreMem(asm.RFP, stackLimit, asm.R1, asm.Half).WithSymbol("tcp"),
		})
}

// requireSYN skips segments without the SYN flag, and sets regOption and regEnd.
func requireSYN() asm.Instructions {
	const dataOffsetAt, flagsAt, flagSYN = 12, 13, 0x02
	return append(readFrame(regTCP, flagsAt+1),
		loadRead(asm.R1, flagsAt, asm.Byte),
		asm.And.Imm(asm.R1, flagSYN),
		asm.JEq.Imm(asm.R1, 0, "done"),
		loadRead(regEnd, dataOffsetAt, asm.Byte),
		asm.RSh.Imm(regEnd, 4),
		asm.LSh.Imm(regEnd, 2),
		asm.Add.Reg(regEnd, regTCP),
		asm.Mov.Reg(regOption, regTCP),
		asm.Add.Imm(regOption, tcpHeader))
}

// findMSS advances regOption to the MSS option, and reads that option (RFC 9293, section 3.2).
func findMSS() (code asm.Instructions) {
	const kindEnd, kindNOP, kindMSS = 0, 1, 2
	for i := range maxOptions {
		advance := fmt.Sprint("advance ", i)
		code = append(code, readFrame(regOption, mssOption)...)
		code = append(code,
			loadRead(asm.R1, 0, asm.Half),
			asm.JEq.Imm(asm.R1, networkOrder(kindMSS<<8|mssOption), "mss"),
			loadRead(asm.R1, 0, asm.Byte),
			asm.JEq.Imm(asm.R1, kindEnd, "done"),
			asm.JEq.Imm(asm.R1, kindNOP, advance), // its kind equals its length
			loadRead(asm.R1, 1, asm.Byte),
			asm.JLT.Imm(asm.R1, 2, "done"),
			asm.Add.Reg(regOption, asm.R1).WithSymbol(advance))
	}
	return append(code,
		asm.Ja.Label("done"),
		asm.Sub.Imm(regEnd, mssOption).WithSymbol("mss"),
		asm.JGT.Reg(regOption, regEnd, "done")) // the search has run into the payload
}

// lowerMSS replaces the value of the option that findMSS has read, if that exceeds stackLimit.
func lowerMSS() asm.Instructions {
	const valueAt, valueSize, checksumAt = 2, 2, 16
	return asm.Instructions{
		loadRead(asm.R1, valueAt, asm.Half),
		asm.HostTo(asm.BE, asm.R1, asm.Half),
		asm.LoadMem(asm.R2, asm.RFP, stackLimit, asm.Half),
		asm.JLE.Reg(asm.R1, asm.R2, "done"),
		asm.HostTo(asm.BE, asm.R2, asm.Half),
		asm.StoreMem(asm.RFP, stackLimit, asm.R2, asm.Half),

		asm.Mov.Reg(asm.R1, regFrame),
		asm.Mov.Reg(asm.R2, regOption),
		asm.Add.Imm(asm.R2, valueAt),
		asm.Mov.Reg(asm.R3, asm.RFP),
		asm.Add.Imm(asm.R3, stackLimit),
		asm.Mov.Imm(asm.R4, valueSize),
		asm.Mov.Imm(asm.R5, 0),
		asm.FnSkbStoreBytes.Call(),
		asm.JNE.Imm(asm.R0, 0, "done"),

		// At an odd offset, the two bytes count in the opposite halves of the checksum's 16-bit words.
		// Shifting them by one byte within a 32-bit word has the same effect.
		asm.And.Imm(regOption, 1),
		asm.Mul.Imm(regOption, 8),
		loadRead(asm.R3, valueAt, asm.Half),
		asm.LSh.Reg(asm.R3, regOption),
		asm.LoadMem(asm.R4, asm.RFP, stackLimit, asm.Half),
		asm.LSh.Reg(asm.R4, regOption),
		asm.Mov.Reg(asm.R1, regFrame),
		asm.Mov.Reg(asm.R2, regTCP),
		asm.Add.Imm(asm.R2, checksumAt),
		asm.Mov.Imm(asm.R5, 4),     // the size of the words
		asm.FnL4CsumReplace.Call(), // it leaves an offloaded checksum alone
	}
}

// readFrame copies bytes of the frame to stackBytes. It ends the program if the frame is too short.
func readFrame(offset asm.Register, size int32) asm.Instructions {
	return asm.Instructions{
		asm.Mov.Reg(asm.R1, regFrame),
		asm.Mov.Reg(asm.R2, offset),
		asm.Mov.Reg(asm.R3, asm.RFP),
		asm.Add.Imm(asm.R3, stackBytes),
		asm.Mov.Imm(asm.R4, size),
		asm.FnSkbLoadBytes.Call(),
		asm.JNE.Imm(asm.R0, 0, "done"),
	}
}

// loadRead loads a field from the bytes that readFrame has copied.
func loadRead(to asm.Register, offset int16, size asm.Size) asm.Instruction {
	return asm.LoadMem(to, asm.RFP, stackBytes+offset, size)
}

// networkOrder returns the value that a program loads from a big-endian field that holds n.
func networkOrder(n uint16) int32 {
	return int32(binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n)))
}
