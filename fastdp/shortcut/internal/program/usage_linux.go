package program

import (
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	"github.com/overweave/overweave/mesh/overlay"
)

// MaxUsage is the number of local MAC addresses whose frames are counted between two calls of TakeUsage.
const MaxUsage = 2048

// observe returns the program for frames that enter a tunnel device. It only counts them, which shows
// that a container without the program of send would benefit from that program.
func (p *Programs) observe() code {
	return slices.Concat(code{asm.Mov.Reg(skb, asm.R1)}, p.eligible(0), p.use(srcMAC), exit())
}

// use counts a frame for the local MAC address at an offset in the frame.
func (p *Programs) use(offset int32) code {
	key := code{asm.LoadMapPtr(asm.R1, p.usage.FD()), asm.Mov.Reg(asm.R2, frame), asm.Add.Imm(asm.R2, offset)}
	return slices.Concat(key, code{
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, "first use"),
		asm.LoadMem(asm.R1, asm.R0, 0, asm.DWord),
		asm.Add.Imm(asm.R1, 1),
		asm.StoreMem(asm.R0, 0, asm.R1, asm.DWord),
		asm.Ja.Label("used"),
		asm.Mov.Imm(asm.R1, 1).WithSymbol("first use"),
		asm.StoreMem(asm.RFP, stackUsage, asm.R1, asm.DWord),
	}, key, code{
		asm.Mov.Reg(asm.R3, asm.RFP),
		asm.Add.Imm(asm.R3, stackUsage),
		asm.Mov.Imm(asm.R4, int32(ebpf.UpdateAny)),
		asm.FnMapUpdateElem.Call(), // fails if the map is full
		label("used"),
	})
}

// TakeUsage returns how many frames each local MAC address has exchanged with other hosts since the
// previous call. It includes the frames that took the bridge only because the address has no entry from
// SetLocal, or its port lacks the program. Addresses without frames are omitted, and cost nothing.
func (p *Programs) TakeUsage() map[overlay.MAC]uint64 {
	// The programs add a deleted key again at once, so the keys are listed first.
	frames := map[overlay.MAC]uint64{}
	var mac overlay.MAC
	for err := p.usage.NextKey(nil, &mac); err == nil && len(frames) < MaxUsage; err = p.usage.NextKey(mac, &mac) {
		frames[mac] = 0
	}
	for mac := range frames {
		var perCPU []uint64
		_ = p.usage.LookupAndDelete(mac, &perCPU) // nothing else deletes keys
		for _, n := range perCPU {
			frames[mac] += n
		}
	}
	return frames
}
