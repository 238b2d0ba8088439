package odptest

import (
	"encoding/binary"
	"maps"
	"slices"
	"syscall"

	"github.com/overweave/overweave/odp"
)

// Messages, flags and attributes of rtnetlink.
const (
	newLink = 16
	delLink = 17
	getLink = 18

	linkUp = 1

	linkName = 3
	linkMTU  = 4
	linkInfo = 18
	infoKind = 1
	infoData = 2

	vxlanPortRange = 10
	vxlanPort      = 15
	vxlanGBP       = 23
	genevePort     = 5
)

// Limits for the MTU of a new device. Linux lowers an excessive MTU of a GRE device instead of refusing it.
const (
	minMTU       = 68
	maxVXLANMTU  = 65535
	maxGeneveMTU = 65535 - 30
)

// A tunnel describes the packets that a tunnel vport or a tunnel device receives.
type tunnel struct {
	kind    odp.VportType
	udpPort uint16 // 0 for GRE
	gbp     bool
}

func (k *Kernel) hasDevice(name string) bool {
	_, v := k.portNamed(name)
	_, created := k.devices[name]
	return v != nil || created || name == loopback
}

// hasTunnel reports whether a tunnel device or a tunnel vport satisfies a condition.
func (k *Kernel) hasTunnel(wanted func(tunnel) bool) bool {
	_, v := k.findPort(func(v *vport) bool { return v.isTunnel() && wanted(v.tunnel) })
	return v != nil || slices.ContainsFunc(slices.Collect(maps.Values(k.devices)), wanted)
}

// checkNewTunnel returns the error for creating a tunnel. Each driver first looks for a device that
// would receive the same packets, then registers the new device, and then binds the UDP port.
func (k *Kernel) checkNewTunnel(name string, t tunnel) syscall.Errno {
	twin := k.hasTunnel(func(other tunnel) bool { return other == t })
	switch {
	case twin && t.kind == odp.Geneve:
		return syscall.EBUSY
	case twin:
		return syscall.EEXIST
	}
	if errno := k.checkNewDevice(name); errno != 0 || t.kind == odp.GRE {
		return errno
	}
	if k.hasTunnel(func(other tunnel) bool { return other.udpPort == t.udpPort }) {
		return syscall.EADDRINUSE
	}
	return 0
}

// link answers an rtnetlink request for a device.
func (k *Kernel) link(r request) ([][]byte, syscall.Errno) {
	name := text(r.attrs[linkName])
	d, v := k.portNamed(name)
	internal := v != nil && v.typ == odp.Internal
	switch {
	case r.typ != newLink && r.typ != delLink && r.typ != getLink:
		return nil, syscall.EOPNOTSUPP
	case r.typ == newLink && r.create:
		return nil, k.createDevice(r, name)
	case !k.hasDevice(name):
		return nil, syscall.ENODEV
	case r.typ == getLink:
		return [][]byte{encodeLink(r, name, !internal || v.raised)}, 0
	case r.typ == delLink && (internal || name == loopback):
		return nil, syscall.EOPNOTSUPP
	case r.typ == delLink:
		delete(k.devices, name)
		if v != nil {
			delete(d.ports, v.number)
			k.encodePort(request{sock: r.sock, typ: famVport, cmd: cmdDel}, d, v) // notifies the subscribers
		}
	case internal && r.linkFlags&linkUp != 0:
		v.raised = true
	}
	return nil, 0
}

// createDevice creates a tunnel device. Only the VXLAN driver validates a request before Linux looks
// for another device with the name.
func (k *Kernel) createDevice(r request, name string) syscall.Errno {
	t, valid := parseLink(r)
	switch {
	case t.kind == 0:
		return syscall.EOPNOTSUPP
	case k.hasDevice(name) && (valid || t.kind != odp.VXLAN):
		return syscall.EEXIST
	case !valid:
		return r.refuse(syscall.EINVAL, "the MTU or the range of source ports is invalid")
	}
	errno := k.checkNewTunnel(name, t)
	if errno == 0 {
		k.devices[name] = t
	}
	return errno
}

// parseLink returns the tunnel that a request for a new device describes, or zero for other kinds of
// devices. It also reports whether the settings are valid.
func parseLink(r request) (t tunnel, valid bool) {
	info := nested(r.attrs[linkInfo])
	data := nested(info[infoData])
	mtu := number(r.attrs[linkMTU])
	valid = r.attrs[linkMTU] == nil || mtu >= minMTU
	switch text(info[infoKind]) {
	case "vxlan":
		t = tunnel{kind: odp.VXLAN, udpPort: portAt(data[vxlanPort], 0), gbp: data[vxlanGBP] != nil}
		sourcePorts := data[vxlanPortRange]
		valid = valid && mtu <= maxVXLANMTU && portAt(sourcePorts, 0) <= portAt(sourcePorts, 2)
	case "geneve":
		t = tunnel{kind: odp.Geneve, udpPort: portAt(data[genevePort], 0)}
		valid = valid && mtu <= maxGeneveMTU
	case "gretap":
		t = tunnel{kind: odp.GRE}
	}
	return t, valid
}

// portAt returns the big-endian port at an offset of an attribute, or 0 if the attribute is too short.
func portAt(b []byte, offset int) uint16 {
	if len(b) < offset+2 {
		return 0
	}
	return binary.BigEndian.Uint16(b[offset:])
}

// encodeLink returns a message with a struct ifinfomsg and the name of a device.
func encodeLink(r request, name string, up bool) []byte {
	var flags uint32
	if up {
		flags = linkUp
	}
	m := header(newLink, 0, r.seq, r.sock.port)
	for _, word := range []uint32{0, 0, flags, 0} { // family and type, index, flags, mask of changes
		m.B = binary.NativeEndian.AppendUint32(m.B, word)
	}
	m.String(linkName, name)
	return finish(m)
}
