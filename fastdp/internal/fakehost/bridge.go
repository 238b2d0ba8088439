package fakehost

import (
	"net/netip"
	"sync"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// A bridge forwards the frames between the workloads, the switch's port and the tunnels of one overlay.
// In hostnet.ModeFastdp, its device is a datapath.
type bridge struct {
	machine *Machine
	name    string
	names   wiring.Names

	// protected returns the UDP ports whose tunnels the latest run has encrypted. It is nil if no run
	// has. Only the holder of the bridge's lock uses it.
	protected func() []uint16

	// The mutex of the machine guards these fields.
	mode hostnet.Mode
	path dataPath
	nics []*NIC // replaced, but never modified

	mu      sync.Mutex
	sockets *sockets // nil if they are closed
}

// A dataPath connects the bridge, the TAP device and the tunnels, as one mode of package hostnet does. Its
// methods may retain their arguments.
type dataPath interface {
	// newDatapath completes a configuration and calls [fastdp.New].
	newDatapath(*Host, fastdp.Config) (*fastdp.Datapath, error)

	fromWorkload(from *NIC, frame []byte)
	fromSwitch(frame []byte)
}

// sockets are the kernel objects that a handover keeps. They queue their input while no program reads it.
type sockets struct {
	tap *Queue[[]byte]
	raw *Queue[func()] // the sockets of hostnet.ModeBridgedVXLAN

	mu      sync.Mutex
	upcalls []odp.Socket // the upcall sockets of Open vSwitch, in the order in which a program opens them
}

// openSockets returns the sockets of the previous process if they are still open, and otherwise new sockets.
func (b *bridge) openSockets() *sockets {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.sockets == nil {
		b.sockets = &sockets{tap: NewQueue[[]byte](), raw: NewQueue[func()]()}
	}
	return b.sockets
}

func (b *bridge) closeSockets() {
	b.mu.Lock()
	s := b.sockets
	b.sockets = nil
	b.mu.Unlock()
	if s == nil {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, socket := range s.upcalls {
		_ = socket.Close() // a fake socket reports no errors
	}
}

func (b *bridge) plugged() []*NIC {
	b.machine.mu.Lock()
	defer b.machine.mu.Unlock()
	return b.nics
}

// deliver passes a frame to the NICs for which it is meant. It reports whether the frame has
// thereby reached all its destinations.
func (b *bridge) deliver(frame []byte) (done bool) {
	for _, nic := range b.plugged() {
		nic.offer(frame)
		done = done || nic.MAC == overlay.MAC(frame)
	}
	return done
}

// offer passes a frame to the NIC if the NIC would accept it.
func (n *NIC) offer(frame []byte) {
	dst, src := overlay.MAC(frame), overlay.MAC(frame[6:])
	flooded := dst.IsGroup() && n.MAC != src
	if dst == n.MAC || flooded {
		n.receive(frame)
	}
}

// toUserSpace calls enqueue with the program's sockets, unless they are closed. frame may be nil.
func (b *bridge) toUserSpace(frame []byte, enqueue func(*sockets)) {
	b.machine.trace(ToUserSpace, frame)

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sockets != nil {
		enqueue(b.sockets)
	}
}

// toSwitch queues a frame on the TAP device.
func (b *bridge) toSwitch(frame []byte) {
	b.toUserSpace(frame, func(s *sockets) { s.tap.Push(frame) })
}

func (m *Machine) trace(step Step, frame []byte) {
	if u := m.underlay.Load(); u != nil && u.Trace != nil {
		u.Trace(step, frame)
	}
}

func (m *Machine) transmit(to netip.AddrPort, packet []byte) {
	if u := m.underlay.Load(); u != nil {
		u.Transmit(to, packet)
	}
}

// Receive handles a VXLAN packet that has arrived on a UDP port and has passed the IPsec policies. It
// may retain the packet. The machine must have an underlay.
func (m *Machine) Receive(remote netip.Addr, port uint16, packet []byte) {
	var tunnels []*vxlan
	hasDatapath := false

	m.mu.Lock()
	for _, b := range m.bridges {
		switch path := b.path.(type) {
		case *vxlan:
			tunnels = append(tunnels, path)
		case openVSwitch:
			hasDatapath = true
		}
	}
	m.mu.Unlock()

	local := m.underlay.Load().Addr
	for _, v := range tunnels {
		v.fromTunnel(local, remote, port, packet)
	}
	if hasDatapath {
		m.injectTunnelled(local, remote, port, packet)
	}
}
