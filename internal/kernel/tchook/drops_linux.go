package tchook

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// The kernel counts the frames for which a filter returns TC_ACT_SHOT in the statistics of the qdisc. It has no such
// counter for tcx, so our programs share a map. TC_ACT_STOLEN discards a frame without counting it.
const shot, stolen = 2, 4

const dropsMapName = "ow_drops"

// Drops returns the counters of the frames for which the checks have returned TC_ACT_SHOT on a [Port.Counted] port. The
// keys identify the counters. A counter that cannot be read is omitted.
func (k *Keeper) Drops() map[string]uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()

	counters := map[string]uint64{}
	k.dropMaps = slices.DeleteFunc(k.dropMaps, func(id ebpf.MapID) bool {
		m, err := ebpf.NewMapFromID(id)
		if err != nil { // its last program is gone
			return true
		}
		defer m.Close()

		var count uint64
		if m.Lookup(uint32(0), &count) == nil {
			counters[fmt.Sprint("map ", id)] = count
		}
		return false
	})

	c, err := dial()
	if err != nil {
		return counters
	}
	defer c.Close()

	qdiscs, _ := nlmsg.Dump(c, unix.RTM_GETQDISC, tcmsg(0, 0, 0, 0)) // a kernel may lack tc
	for _, m := range qdiscs {
		const attrStats, dropsAt = 3, 12 // TCA_STATS, which is a struct tc_stats
		index := nlmsg.Index(m.Data)
		attrs := nlmsg.After(tcmsgSize, m.Data)
		stats := attrs.Get(attrStats)
		a := k.applied[slot{index, Checks}]
		if a != nil && a.port.Counted && attrs.Get(attrKind).Text() == "clsact" && len(stats) >= dropsAt+4 {
			counters[fmt.Sprint("qdisc ", index)] = uint64(binary.NativeEndian.Uint32(stats[dropsAt:]))
		}
	}
	return counters
}

// openDropsMap returns a map that our programs count in, and creates one if there is none. The caller must hold k.mu.
func (k *Keeper) openDropsMap() (*ebpf.Map, error) {
	for _, id := range k.dropMaps {
		if m, err := ebpf.NewMapFromID(id); err == nil {
			return m, nil
		}
	}

	m, err := ebpf.NewMap(&ebpf.MapSpec{Name: dropsMapName, Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	if err != nil {
		return nil, fmt.Errorf("create a map for counting drops: %w", err)
	}
	k.dropMaps = nil
	k.noteDropsMap(m)
	return m, nil
}

// noteDropsMap remembers a map if it counts drops.
func (k *Keeper) noteDropsMap(m *ebpf.Map) {
	info, err := m.Info()
	if err != nil || info.Name != dropsMapName {
		return
	}
	if id, ok := info.ID(); ok && !slices.Contains(k.dropMaps, id) {
		k.dropMaps = append(k.dropMaps, id)
	}
}

// adoptDropsMap remembers the map of a program that a previous run may have attached.
func (k *Keeper) adoptDropsMap(p Program) {
	program, err := ebpf.NewProgramFromID(p.id)
	if err != nil { // it has just been detached
		return
	}
	defer program.Close()

	info, err := program.Info()
	if err != nil {
		return
	}
	ids, _ := info.MapIDs() // every kernel with tcx lists them
	for _, id := range ids {
		if m, err := ebpf.NewMapFromID(id); err == nil {
			k.noteDropsMap(m)
			_ = m.Close() // nothing was written
		}
	}
}

// forTCX gives a translated program the results that it would have as a filter. tcx would pass a frame on for
// TC_ACT_STOLEN. drops may be nil.
func forTCX(program asm.Instructions, drops *ebpf.Map) asm.Instructions {
	const decided, drop, exit = "decided", "drop", "exit"
	program = append(jumpOnReturn(program, decided), asm.JEq.Imm32(regA, next, exit).WithSymbol(decided))
	if drops != nil {
		program = append(program,
			asm.JEq.Imm32(regA, stolen, drop),
			asm.LoadMapValue(asm.R1, drops.FD(), 0),
			asm.Mov.Imm(asm.R2, 1),
			asm.StoreXAdd(asm.R1, asm.R2, asm.DWord))
	}
	return append(program,
		asm.Mov.Imm(asm.R0, shot).WithSymbol(drop),
		asm.Return().WithSymbol(exit))
}
