package fakehost

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
)

// A NIC sends and receives the frames of a workload, or of the host itself. It is safe for concurrent use.
type NIC struct {
	MAC overlay.MAC
	MTU int

	machine *Machine
	port    *link // on the host; the bridge itself for the host's own frames
	receive func(frame []byte)
}

// Plug returns a NIC for a device in a namespace, or on the host if netns is empty. The device may be
// either end of an attachment, or a bridge. receive gets the frames to the NIC's MAC address, and all
// frames to group addresses. It must not block or modify them.
func (m *Machine) Plug(netns, name string, receive func(frame []byte)) (*NIC, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	ns := m.netNS(netns)
	if ns == nil {
		_, err := m.container(netns)
		return nil, err
	}
	port := ns.links[name]
	if port == nil {
		return nil, fmt.Errorf("%s: %w", name, device.ErrNoDevice)
	}
	if port.request == nil {
		port = cmp.Or(port.peer, port)
	}

	b := m.bridges[port.owner]
	nic := &NIC{MTU: port.mtu, machine: m, port: port, receive: receive}
	switch {
	case b != nil && port.request != nil:
		nic.MAC = overlay.MAC(port.workloadMAC())
	case b != nil && port.name == b.name:
		nic.MAC = overlay.MAC(port.mac)
	default:
		return nil, fmt.Errorf("%s is not on the overlay; use the interface of a workload, or the bridge", name)
	}

	b.nics = append(slices.Clip(b.nics), nic)
	return nic, nil
}

// NIC returns the first NIC on a port, or nil.
func (m *Machine) NIC(port string) *NIC {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, b := range m.bridges {
		if i := slices.IndexFunc(b.nics, func(n *NIC) bool { return n.port.name == port }); i >= 0 {
			return b.nics[i]
		}
	}
	return nil
}

// unplug removes the NICs of a port. The caller must hold m.mu.
func (m *Machine) unplug(port *link) {
	if b := m.bridges[port.owner]; b != nil && len(b.nics) > 0 {
		b.nics = slices.DeleteFunc(slices.Clone(b.nics), func(n *NIC) bool { return n.port == port })
	}
}

// Unplug removes all NICs of the NIC's port.
func (n *NIC) Unplug() {
	n.machine.mu.Lock()
	defer n.machine.mu.Unlock()
	n.machine.unplug(n.port)
}

// Plugged reports false after Unplug, and once the device has been removed.
func (n *NIC) Plugged() bool { return n.path() != nil }

// path returns the data path of the NIC's bridge, or nil if the NIC is not plugged.
func (n *NIC) path() dataPath {
	n.machine.mu.Lock()
	defer n.machine.mu.Unlock()

	if b := n.machine.bridges[n.port.owner]; b != nil && slices.Contains(b.nics, n) {
		return b.path
	}
	return nil
}

// Send sends a frame, which must not be modified afterwards. It reports whether the NIC is plugged.
func (n *NIC) Send(frame []byte) bool {
	path := n.path()
	if path != nil {
		path.fromWorkload(n, frame)
	}
	return path != nil
}

// Announce sends a broadcast from which all switches learn where the workload is, like a gratuitous ARP request.
func (n *NIC) Announce() {
	const minFrame, typeRARP = 60, "\x80\x35"
	frame := make([]byte, minFrame)
	copy(frame, "\xff\xff\xff\xff\xff\xff"+string(n.MAC[:])+typeRARP)
	n.Send(frame)
}
