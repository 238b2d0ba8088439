package program

import (
	"encoding/binary"
	"slices"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/packet/netmac"
	"github.com/overweave/overweave/mesh/overlay"
)

// localSample is how often a frame from each container takes the bridge anyway. Otherwise the bridge
// would forget the container's MAC address after five minutes.
const localSample = time.Minute

// Helper calls overwrite R0 to R5. These registers survive them.
const (
	skb   = asm.R6 // the struct __sk_buff
	frame = asm.R7 // its first byte
	now   = asm.R8 // the time in nanoseconds
	entry = asm.R9 // the result of the last lookup of a MAC address
)

// Offsets in struct __sk_buff.
const skbLen, skbType, skbMark, skbVLANPresent, skbIfindex, skbData, skbDataEnd, skbGSOSize = 0, 4, 8, 20, 40, 76, 80, 176

// Offsets in a frame.
const (
	dstMAC, srcMAC, etherType                       = 0, 6, 12
	ipVersion, ipFragment, ipProtocol, ipSrc, ipEnd = 14, 20, 23, 26, 34
	ip6Next, ip6Src, ip6End                         = 20, 22, 54
)

// Offsets on the stack.
const stackHeaders, stackKey, stackUsage, stackSubnet = -56, -64, -72, -96

// toBridge labels the exit that passes the frame on to other tc programs and the bridge.
const toBridge = "bridge"

type code = asm.Instructions

// send returns the program for frames from a container. It redirects a frame to a tunnel if the
// bridge has learned the source address on this port and the destination is behind the tunnel.
func (p *Programs) send() code {
	return slices.Concat(
		code{asm.Mov.Reg(skb, asm.R1)},
		p.eligible(0),
		lookup(p.locals, srcMAC),
		arrivedOn(unsafe.Offsetof(local{}.Port)), // otherwise the address has moved, which the bridge must learn
		sameNetwork(),
		sample(0, localSample, "local", toBridge),
		lookup(p.remotes, dstMAC),
		p.encapsulate("device"),
		code{label("device")},
		counterKey(keySent),
		p.count("sent", 0),
		code{
			asm.LoadMem(asm.R1, entry, int16(unsafe.Offsetof(remote{}.Device)), asm.Word),
			asm.Mov.Imm(asm.R2, 0),
			asm.FnRedirect.Call(),
			asm.Return(),
		},
		exit(),
	)
}

// receive returns the program for frames from a tunnel. It moves a frame that the datapath has
// marked as valid straight into the namespace of the destination container.
func (p *Programs) receive() code {
	return slices.Concat(
		code{
			asm.Mov.Reg(skb, asm.R1),
			asm.LoadMapValue(asm.R2, p.settings.FD(), uint32(unsafe.Offsetof(settings{}.Mark))),
			asm.LoadMem(asm.R2, asm.R2, 0, asm.Word),
			asm.LoadMem(asm.R3, skb, skbMark, asm.Word),
			asm.JNE.Reg(asm.R2, asm.R3, toBridge),
		},
		p.eligible(0),
		p.use(dstMAC),
		lookup(p.locals, dstMAC),
		sameNetwork(),
		// A veth pair would classify the frame anew, but it is bypassed.
		code{asm.Mov.Reg(asm.R1, skb), asm.Mov.Imm(asm.R2, unix.PACKET_HOST), asm.FnSkbChangeType.Call()},
		counterKey(keyReceived),
		p.deliver(),
	)
}

// deliver ends a program. It counts the frame, and moves it into the container in entry.
func (p *Programs) deliver() code {
	return slices.Concat(p.count("received", 0), code{
		asm.Mov.Imm(asm.R2, 0),
		asm.StoreMem(skb, skbMark, asm.R2, asm.Word),
		asm.LoadMem(asm.R1, entry, int16(unsafe.Offsetof(local{}.Port)), asm.Word),
		asm.FnRedirectPeer.Call(),
		asm.Return(),
	}, exit())
}

func exit() code {
	const tcxNext = -1
	return code{asm.Mov.Imm(asm.R0, tcxNext).WithSymbol(toBridge), asm.Return()}
}

// expect leaves the frame to the bridge unless a field has a value.
func expect(base asm.Register, offset int16, size asm.Size, value int32) code {
	return code{asm.LoadMem(asm.R1, base, offset, size), asm.JNE.Imm(asm.R1, value, toBridge)}
}

// arrivedOn leaves the frame to the bridge unless it has arrived on the device in a field of entry.
func arrivedOn(field uintptr) code {
	return code{asm.LoadMem(asm.R1, entry, int16(field), asm.Word), asm.LoadMem(asm.R2, skb, skbIfindex, asm.Word), asm.JNE.Reg(asm.R1, asm.R2, toBridge)}
}

// headers points frame at an offset in the packet. It jumps to a label unless size bytes are accessible there.
func headers(offset, size int32, otherwise string) code {
	return code{
		asm.LoadMem(frame, skb, skbData, asm.Word),
		asm.Add.Imm(frame, offset),
		asm.LoadMem(asm.R2, skb, skbDataEnd, asm.Word),
		asm.Mov.Reg(asm.R1, frame),
		asm.Add.Imm(asm.R1, size),
		asm.JGT.Reg(asm.R1, asm.R2, otherwise),
	}
}

// eligible sets the registers frame and now, for the frame at an offset in the packet. It leaves the
// frame to the bridge unless the lease is valid and the frame is of a class that package ruleset has checked.
func (p *Programs) eligible(offset int32) code {
	return slices.Concat(
		code{
			asm.FnKtimeGetCoarseNs.Call(),
			asm.Mov.Reg(now, asm.R0),
			asm.LoadMapValue(asm.R5, p.settings.FD(), 0),
			asm.LoadMem(asm.R1, asm.R5, int16(unsafe.Offsetof(settings{}.Deadline)), asm.DWord),
			asm.JGE.Reg(now, asm.R1, toBridge),
		},
		expect(skb, skbVLANPresent, asm.Word, 0),
		headers(offset, ipEnd, toBridge),
		code{asm.LoadMem(asm.R1, frame, etherType, asm.Half), asm.JNE.Imm(asm.R1, bigEndian(unix.ETH_P_IP), "not IPv4")},
		expect(frame, ipVersion, asm.Byte, 0x45), // without options
		// Conntrack may reassemble fragments.
		code{asm.LoadMem(asm.R1, frame, ipFragment, asm.Half), asm.JSet.Imm(asm.R1, bigEndian(0x3fff), toBridge)},
		inSubnet(p.subnets4, ipSrc),
		code{asm.Ja.Label("eligible")},

		code{asm.JNE.Imm(asm.R1, bigEndian(unix.ETH_P_IPV6), toBridge).WithSymbol("not IPv4")},
		headers(offset, ip6End, toBridge),
		// Neighbour discovery and extension headers, which include fragments, take the bridge.
		code{asm.LoadMem(asm.R1, frame, ip6Next, asm.Byte), asm.JEq.Imm(asm.R1, unix.IPPROTO_TCP, "IPv6")},
		code{asm.JNE.Imm(asm.R1, unix.IPPROTO_UDP, toBridge), label("IPv6")},
		inSubnet(p.subnets6, ip6Src),
		code{label("eligible")},
	)
}

// sameNetwork leaves a frame to the bridge's rules for named networks, unless both of its MAC addresses
// are in the network of the local container in entry, or neither is in any network.
func sameNetwork() code {
	const dstAddr, srcAddr = dstMAC + 2, srcMAC + 2
	prefix := bigEndian(binary.BigEndian.Uint16(netmac.Prefix[:]))
	return code{
		asm.LoadMem(asm.R1, frame, dstMAC, asm.Half),
		asm.LoadMem(asm.R2, frame, srcMAC, asm.Half),
		asm.JEq.Imm(asm.R1, prefix, "member"),
		asm.JNE.Imm(asm.R2, prefix, "same network"),
		asm.JNE.Reg(asm.R1, asm.R2, toBridge).WithSymbol("member"),
		asm.LoadMem(asm.R3, entry, int16(unsafe.Offsetof(local{}.Mask)), asm.Word),
		asm.JEq.Imm(asm.R3, 0, toBridge),
		asm.LoadMem(asm.R1, frame, dstAddr, asm.Word),
		asm.LoadMem(asm.R2, frame, srcAddr, asm.Word),
		asm.Xor.Reg(asm.R1, asm.R2),
		asm.And.Reg(asm.R1, asm.R3),
		asm.JNE.Imm(asm.R1, 0, toBridge),
		label("same network"),
	}
}

// lookup sets entry to the value for the MAC address at an offset in the frame. If there is no
// value, it leaves the frame to the bridge.
func lookup(m *ebpf.Map, offset int32) code {
	return code{
		asm.LoadMapPtr(asm.R1, m.FD()),
		asm.Mov.Reg(asm.R2, frame),
		asm.Add.Imm(asm.R2, offset),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, toBridge),
		asm.Mov.Reg(entry, asm.R0),
	}
}

// sample jumps to a label once per interval. It keeps the time at an offset in entry.
func sample(offset int16, interval time.Duration, name, to string) code {
	return code{
		asm.LoadMem(asm.R1, entry, offset, asm.DWord),
		asm.JLT.Reg(now, asm.R1, name+" not due"),
		asm.LoadImm(asm.R1, interval.Nanoseconds(), asm.DWord),
		asm.Add.Reg(asm.R1, now),
		asm.StoreMem(entry, offset, asm.R1, asm.DWord),
		asm.Ja.Label(to),
		label(name + " not due"),
	}
}

// counterKey selects the counter for count. The instructions may add a peer name to R1.
func counterKey(direction int64, name ...asm.Instruction) code {
	return slices.Concat(code{asm.LoadImm(asm.R1, direction, asm.DWord)}, name, code{asm.StoreMem(asm.RFP, stackKey, asm.R1, asm.DWord)})
}

// count adds the frame, without the given number of bytes, to the selected counter.
func (p *Programs) count(name string, bytes int32) code {
	const frames, size = int16(unsafe.Offsetof(overlay.Counter{}.Frames)), int16(unsafe.Offsetof(overlay.Counter{}.Bytes))
	return code{
		asm.LoadMapPtr(asm.R1, p.counters.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, stackKey),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, name+" counted"),
		asm.LoadMem(asm.R1, asm.R0, frames, asm.DWord),
		asm.Add.Imm(asm.R1, 1),
		asm.StoreMem(asm.R0, frames, asm.R1, asm.DWord),
		asm.LoadMem(asm.R1, asm.R0, size, asm.DWord),
		asm.LoadMem(asm.R2, skb, skbLen, asm.Word),
		asm.Sub.Imm(asm.R2, bytes),
		asm.Add.Reg(asm.R1, asm.R2),
		asm.StoreMem(asm.R0, size, asm.R1, asm.DWord),
		label(name + " counted"),
	}
}

// label returns a jump target that does nothing. The verifier removes it.
func label(name string) asm.Instruction {
	return asm.Instruction{OpCode: asm.OpCode(asm.JumpClass).SetJumpOp(asm.Ja)}.WithSymbol(name)
}

// bigEndian returns the result of a 16-bit load from a field that holds value in network byte order.
func bigEndian(value uint16) int32 {
	return int32(binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, value)))
}
