package tchook

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/mdlayher/netlink"
	vishvananda "github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// next is TCX_NEXT and TC_ACT_UNSPEC: the later programs and filters still see the frame.
const next = -1

// ensureSentinel returns the index of the sentinel of a bridge, and creates the device if it is missing. The device has
// no alias, because a veth device with our alias is taken for the port of a workload.
func ensureSentinel(c *netlink.Conn, bridge string) (index int, err error) {
	name := Sentinel(bridge)
	if index := indexOf(c, name); index != 0 {
		return index, nil
	}
	attrs := vishvananda.NewLinkAttrs()
	attrs.Name = name
	pair := vishvananda.NewVeth(attrs)
	pair.PeerName = "vethwe-e" + shortHash(bridge)
	if err := vishvananda.LinkAdd(pair); err != nil && !errors.Is(err, unix.EEXIST) {
		return 0, fmt.Errorf("create device %s: %w", name, err)
	}
	index = indexOf(c, name)
	if index == 0 {
		return 0, fmt.Errorf("create device %s: another device has the name %s", name, pair.PeerName)
	}
	return index, nil
}

// loadWithSentinel loads a program that runs code while the sentinel exists, and afterwards passes every frame on. The
// program looks the sentinel up in a device map, from which the kernel removes a device when it is deleted.
func loadWithSentinel(name string, code asm.Instructions, sentinel int) (*ebpf.Program, error) {
	devices, err := ebpf.NewMap(&ebpf.MapSpec{Name: "ow_sentinel", Type: ebpf.DevMap, KeySize: 4, ValueSize: 4, MaxEntries: 1})
	if err != nil {
		return nil, fmt.Errorf("create a device map: %w", err)
	}
	defer devices.Close() // the program keeps the map
	if err := devices.Put(uint32(0), uint32(sentinel)); err != nil {
		return nil, fmt.Errorf("fill a device map: %w", err)
	}
	const key = -4 // on the stack
	return load(name, slices.Concat(asm.Instructions{
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.StoreImm(asm.RFP, key, 0, asm.Word),
		asm.LoadMapPtr(asm.R1, devices.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, key),
		asm.FnMapLookupElem.Call(),
		asm.JNE.Imm(asm.R0, 0, "sentinel exists"),
		asm.Mov.Imm(asm.R0, next),
		asm.Return(),
		asm.Mov.Reg(asm.R1, asm.R6).WithSymbol("sentinel exists"),
	}, code))
}
