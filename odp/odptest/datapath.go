package odptest

import (
	"encoding/binary"
	"maps"
	"slices"
	"syscall"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/internal/nla"
)

// Values of enum ovs_datapath_attr.
const (
	dpName       = 1
	dpUpcallPID  = 2
	dpStats      = 3
	dpFeatures   = 5
	dpMasksCache = 7
	dpPerCPUPIDs = 8
)

// Sizes of the mask cache, in entries. The largest cache fills the 32 KiB of a per-CPU allocation.
const defaultMasksCache, maxMasksCache = 256, 4096

type datapath struct {
	index      int32
	name       string
	features   odp.Features
	masksCache uint32
	cpuPIDs    []byte
	ports      map[uint32]*vport
	flows      table
	meters     meterTable
	hit        uint64
	missed     uint64
	lost       uint64
}

func (k *Kernel) findDatapath(r request) *datapath {
	name, ok := r.attrs[dpName]
	if !ok {
		return k.dps[r.dp]
	}
	if d, v := k.portNamed(text(name)); v != nil && v.number == odp.LocalPort {
		return d
	}
	return nil
}

func (k *Kernel) datapath(r request) (out [][]byte, errno syscall.Errno) {
	if r.dump {
		for _, i := range slices.Sorted(maps.Keys(k.dps)) {
			out = append(out, k.object(r, k.dps[i].append, i))
		}
		return out, 0
	}
	d := k.findDatapath(r)
	switch {
	case number(r.attrs[dpMasksCache]) > maxMasksCache:
		errno = syscall.ERANGE
	case r.cmd == cmdNew:
		d, errno = k.newDatapath(r)
	case d == nil:
		errno = syscall.ENODEV
	case r.cmd == cmdSet:
		errno = d.configure(r)
	case r.cmd == cmdDel:
		delete(k.dps, d.index)
	}
	if errno != 0 {
		return nil, errno
	}
	return r.echoed(k.object(r, d.append, d.index))
}

func (k *Kernel) newDatapath(r request) (*datapath, syscall.Errno) {
	local := &vport{typ: odp.Internal, name: text(r.attrs[dpName]), pids: r.attrs[dpUpcallPID]}
	if local.pids == nil {
		return nil, syscall.EINVAL
	}
	d := &datapath{name: local.name, masksCache: defaultMasksCache, meters: meterTable{slots: make([]*meter, minMeterSlots)}, ports: map[uint32]*vport{odp.LocalPort: local}}
	if errno := d.configure(r); errno != 0 {
		return nil, errno
	}
	if errno := k.checkNewDevice(d.name); errno != 0 {
		return nil, errno
	}
	k.nextDP++
	d.index, k.dps[k.nextDP] = k.nextDP, d
	return d, 0
}

func (d *datapath) configure(r request) syscall.Errno {
	features := odp.Features(number(r.attrs[dpFeatures]))
	if features&^(odp.Unaligned|odp.VportPIDs|odp.TCRecircSharing|odp.PerCPU) != 0 {
		return syscall.EOPNOTSUPP
	}
	if size, ok := r.attrs[dpMasksCache]; ok {
		n := number(size)
		if n&(n-1) != 0 { // neither zero nor a power of two
			return syscall.EINVAL
		}
		d.masksCache = n
	}
	d.features = features
	if pids, ok := r.attrs[dpPerCPUPIDs]; ok && features&odp.PerCPU != 0 {
		d.cpuPIDs = pids
	}
	return 0
}

func (d *datapath) append(m *nla.Encoder) {
	m.String(dpName, d.name)
	stats := m.Begin(dpStats)
	for _, v := range []uint64{d.hit, d.missed, d.lost, uint64(len(d.flows.byName))} {
		m.B = binary.NativeEndian.AppendUint64(m.B, v)
	}
	m.End(stats)
	m.U32(dpFeatures, uint32(d.features))
	m.U32(dpMasksCache, d.masksCache)
	if d.cpuPIDs != nil && d.features&odp.PerCPU != 0 {
		m.Bytes(dpPerCPUPIDs, d.cpuPIDs)
	}
}
