package machine

import (
	"errors"
	"net"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// The kernel removes the interfaces of a namespace some time after its last process has exited.
const (
	TeardownTime = 2 * time.Second // the usual maximum
	TeardownPoll = 20 * time.Millisecond
)

// Present reports whether the interface of an attachment exists now. If the kernel cannot tell, Present reports
// true, so that the addresses are not given away.
func (m *Machine) Present(att workload.Record) bool {
	if att.Port == "" {
		return false
	}
	link, err := m.Lookup(att.Port)
	if err != nil {
		return !errors.Is(err, device.ErrNoDevice)
	}

	// Another program's TAP device outlasts its guest's record, and may be replaced under the same name.
	if att.TAP {
		return link.Guest() != nil
	}
	return link.Kind == "veth"
}

// IsGuest reports whether a port exists, and is the TAP device of a guest.
func (m *Machine) IsGuest(port string) bool {
	link, _ := m.Lookup(port) // a missing device is no guest
	return link.Guest() != nil
}

// Gone reports whether a path no longer leads to a namespace. If the identity is unknown, any namespace counts.
func (m *Machine) Gone(ns namespace.Ref) bool {
	now, err := m.Identify(ns.Path)
	return errors.Is(err, namespace.ErrNotFound) || err == nil && !ns.Identity.IsZero() && now.Identity != ns.Identity
}

// PathIntact reports whether the path of an attachment still leads to its namespace. It is much cheaper than Gone,
// but the answer is valid only if the attachment's interface exists: the kernel removes the interfaces of a namespace
// before it reuses the inode number.
func (m *Machine) PathIntact(att workload.Record) bool {
	return !att.Namespace.IsZero() && m.Inode(att.Path()) == att.Namespace.Inode
}

// Holder identifies the namespace at a path if a port leads into that namespace. It also accepts a port whose other
// end is still on the host, because Docker names the namespace before it moves the interface there.
func (m *Machine) Holder(path, port string) (ns namespace.Ref, ok bool) {
	link, err := m.Lookup(port)
	if err == nil {
		ns, err = m.Identify(path)
	}
	if err != nil {
		return ns, false
	}
	ports, err := m.Ports(ns)
	return ns, err == nil && (link.PeerNetNS < 0 || slices.Contains(ports, port))
}

// BridgeAddr returns the MAC address of a Linux bridge, or nil if there is no such bridge.
func (m *Machine) BridgeAddr(name string) net.HardwareAddr {
	if link, err := m.Lookup(name); err == nil && link.Kind == "bridge" {
		return link.MAC
	}
	return nil
}

// Connected returns the attachments whose interface exists.
func (m *Machine) Connected(list []workload.Record) ([]workload.Record, error) {
	if len(list) == 0 {
		return nil, nil
	}
	links, err := m.ReadLinks()
	return slices.DeleteFunc(slices.Clone(list), func(att workload.Record) bool { return !links.Port(att.Port) }), err
}

// Running is like Connected, but first waits for the kernel to remove the interfaces of containers that have exited.
func (m *Machine) Running(list []workload.Record) ([]workload.Record, error) {
	exited := func(att workload.Record) bool {
		if att.NetNS == "" && att.Namespace.IsZero() { // a missing path says nothing, because there never was a path
			return false
		}
		return !att.TAP && !att.IsHost() && !m.PathIntact(att) && m.Gone(att.Ref())
	}
	for end := time.Now().Add(TeardownTime); ; time.Sleep(TeardownPoll) {
		running, err := m.Connected(list)
		if err != nil || !slices.ContainsFunc(running, exited) || time.Now().After(end) {
			return running, err
		}
	}
}
