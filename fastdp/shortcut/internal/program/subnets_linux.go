package program

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// maxSubnets is the number of subnets of each IP version. It allows four for each port of a full bridge.
const maxSubnets = 4096

// subnetsSpec describes a map from the subnets of one IP version to their masks. size is the length of an address.
func subnetsSpec(name string, size uint32) *ebpf.MapSpec {
	return &ebpf.MapSpec{Name: name, Type: ebpf.LPMTrie, KeySize: 4 + size, ValueSize: size, MaxEntries: maxSubnets, Flags: unix.BPF_F_NO_PREALLOC}
}

// subnetKey returns the map for a subnet, and the subnet as a struct bpf_lpm_trie_key.
func (p *Programs) subnetKey(subnet netip.Prefix) (*ebpf.Map, []byte) {
	key := append(binary.NativeEndian.AppendUint32(nil, uint32(subnet.Bits())), subnet.Addr().AsSlice()...)
	if subnet.Addr().Is4() {
		return p.subnets4, key
	}
	return p.subnets6, key
}

// AddSubnet lets the programs carry the packets within a subnet. The programs consider only the longest
// subnet that contains a packet's source address, so subnets should not overlap.
func (p *Programs) AddSubnet(subnet netip.Prefix) error {
	m, key := p.subnetKey(subnet)
	return m.Put(key, []byte(net.CIDRMask(subnet.Bits(), subnet.Addr().BitLen())))
}

// DeleteSubnet reverses AddSubnet. It succeeds if the subnet is missing.
func (p *Programs) DeleteSubnet(subnet netip.Prefix) error {
	m, key := p.subnetKey(subnet)
	if err := m.Delete(key); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
		return fmt.Errorf("remove %s from map: %w", subnet, err)
	}
	return nil
}

// inSubnet leaves the frame to the bridge unless the source address and the destination address, which
// follows it, are in one subnet of a map.
func inSubnet(subnets *ebpf.Map, source int16) code {
	size := int16(subnets.ValueSize())
	c := code{asm.StoreImm(asm.RFP, stackSubnet, 8*int64(size), asm.Word)}
	for at := int16(0); at < size; at += 4 {
		c = append(c, asm.LoadMem(asm.R1, frame, source+at, asm.Word), asm.StoreMem(asm.RFP, stackSubnet+4+at, asm.R1, asm.Word))
	}
	c = append(c,
		asm.LoadMapPtr(asm.R1, subnets.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, stackSubnet),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, toBridge),
	)
	for at := int16(0); at < size; at += 4 {
		c = append(c,
			asm.LoadMem(asm.R1, frame, source+at, asm.Word),
			asm.LoadMem(asm.R2, frame, source+size+at, asm.Word),
			asm.Xor.Reg(asm.R1, asm.R2),
			asm.LoadMem(asm.R2, asm.R0, at, asm.Word),
			asm.JSet.Reg(asm.R1, asm.R2, toBridge),
		)
	}
	return c
}
