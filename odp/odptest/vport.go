package odptest

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"
	"syscall"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/internal/nla"
)

// Values of enum ovs_vport_attr, and the options of a tunnel.
const (
	vportNumber    = 1
	vportType      = 2
	vportName      = 3
	vportOptions   = 4
	vportUpcallPID = 5

	optionDstPort   = 1
	optionExtension = 2
	extensionGBP    = 1
)

// loopback is the one device that every network namespace has.
const loopback = "lo"

type vport struct {
	number uint32
	typ    odp.VportType
	name   string
	pids   []byte
	opts   []byte
	tunnel tunnel // of a tunnel vport or an attached tunnel device; otherwise zero
	raised bool   // the device of an internal vport has been brought up
}

func (v *vport) isTunnel() bool { return v.tunnel.kind != 0 }

// parseOptions returns the tunnel that the options of a vport describe.
func parseOptions(kind odp.VportType, b []byte) tunnel {
	t, options := tunnel{kind: kind}, nested(b)
	if port := options[optionDstPort]; len(port) == 2 {
		t.udpPort = binary.NativeEndian.Uint16(port)
	}
	_, t.gbp = nested(options[optionExtension])[extensionGBP]
	t.gbp = t.gbp && kind == odp.VXLAN
	return t
}

// findPort returns a vport of any datapath that satisfies a condition, or nil.
func (k *Kernel) findPort(wanted func(*vport) bool) (*datapath, *vport) {
	for _, d := range k.dps {
		for _, v := range d.ports {
			if wanted(v) {
				return d, v
			}
		}
	}
	return nil, nil
}

func (k *Kernel) portNamed(name string) (*datapath, *vport) {
	return k.findPort(func(v *vport) bool { return v.name == name })
}

func (k *Kernel) vport(r request) (out [][]byte, errno syscall.Errno) {
	d, n := k.dps[r.dp], number(r.attrs[vportNumber])
	var v *vport
	name, byName := r.attrs[vportName]
	switch {
	case byName && r.cmd != cmdNew:
		d, v = k.portNamed(text(name))
	case n >= maxPorts:
		return nil, syscall.EFBIG
	case d == nil:
		return nil, syscall.ENODEV
	case r.dump:
		for _, i := range slices.Sorted(maps.Keys(d.ports)) {
			out = append(out, k.encodePort(r, d, d.ports[i]))
		}
		return out, 0
	case r.cmd == cmdNew:
		v, errno = k.newPort(r, d)
		if errno != 0 {
			return nil, errno
		}
	default:
		v = d.ports[n]
	}
	switch {
	case v == nil:
		return nil, syscall.ENODEV
	case r.cmd == cmdSet:
		v.pids = r.attrs[vportUpcallPID]
	case r.cmd == cmdDel && v.number == odp.LocalPort:
		return nil, syscall.EINVAL
	case r.cmd == cmdDel:
		delete(d.ports, v.number)
	}
	return r.echoed(k.encodePort(r, d, v))
}

func (k *Kernel) newPort(r request, d *datapath) (_ *vport, errno syscall.Errno) {
	v := &vport{
		number: number(r.attrs[vportNumber]), typ: odp.VportType(number(r.attrs[vportType])), name: text(r.attrs[vportName]),
		pids: r.attrs[vportUpcallPID], opts: r.attrs[vportOptions],
	}
	if v.number == 0 {
		for d.ports[v.number] != nil {
			v.number++
		}
	}
	switch {
	case v.typ == 0 || v.name == "" || v.pids == nil:
		errno = syscall.EINVAL
	case v.number >= maxPorts:
		errno = syscall.EFBIG
	case d.ports[v.number] != nil:
		errno = syscall.EBUSY
	case v.typ > odp.Geneve:
		errno = syscall.EAFNOSUPPORT
	case v.typ == odp.Netdev:
		v.tunnel = k.devices[v.name]
		errno = k.checkAttach(d, v.name)
	case v.typ == odp.Internal:
		errno = k.checkNewDevice(v.name)
	default:
		v.tunnel = parseOptions(v.typ, v.opts)
		errno = k.checkNewTunnel(v.name, v.tunnel)
	}
	if errno == 0 {
		d.ports[v.number] = v
	}
	return v, errno
}

// checkAttach returns the error for attaching a device to d. Every valid name counts as a device.
func (k *Kernel) checkAttach(d *datapath, name string) syscall.Errno {
	owner, v := k.portNamed(name)
	switch {
	case !validName(name):
		return syscall.ENODEV
	case name == loopback || v != nil && v.typ == odp.Internal:
		return syscall.EINVAL
	case owner == d:
		return syscall.EEXIST
	case owner != nil:
		return syscall.EBUSY
	}
	return 0
}

// checkNewDevice returns the error for creating a device.
func (k *Kernel) checkNewDevice(name string) syscall.Errno {
	if !validName(name) {
		return syscall.EINVAL
	}
	if k.hasDevice(name) {
		return syscall.EEXIST
	}
	return 0
}

func validName(name string) bool {
	return name != "" && name != "." && name != ".." && !strings.ContainsAny(name, "/: \t\n\v\f\r")
}

func (k *Kernel) encodePort(r request, d *datapath, v *vport) []byte {
	return k.object(r, func(m *nla.Encoder) {
		m.U32(vportNumber, v.number)
		m.U32(vportType, uint32(v.typ))
		m.String(vportName, v.name)
		if d.features&odp.VportPIDs != 0 {
			m.Bytes(vportUpcallPID, v.pids)
		} else {
			m.Bytes(vportUpcallPID, v.pids[:min(len(v.pids), 4)])
		}
		if v.opts != nil {
			m.Bytes(vportOptions, v.opts)
		}
	}, d.index)
}
