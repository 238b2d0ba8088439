package simhost

import (
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/mesh/overlay"
)

// A NIC is the network interface of a running workload.
type NIC struct {
	Host *Host
	MAC  overlay.MAC

	kernel  *kernel
	port    string
	receive func(frame []byte)
}

// Plug starts a workload that the host's node has attached. receive gets the frames to the workload's MAC
// address, and all broadcasts. It must not block or modify them.
func (h *Host) Plug(w node.Workload, receive func(frame []byte)) *NIC {
	nic := &NIC{Host: h, MAC: overlay.MAC(w.MAC), kernel: h.kernel.Load(), port: w.Port, receive: receive}
	if nic.kernel == nil {
		return nic
	}

	nic.kernel.bridge.plug(nic)
	h.control.StartGuest(w)
	nic.Announce()
	return nic
}

// Unplug stops the workload.
func (n *NIC) Unplug() {
	if n.Plugged() {
		n.kernel.bridge.unplug(n.port)
	}
}

// Plugged reports false once the workload has stopped, the node has removed its port, or its host has lost power.
func (n *NIC) Plugged() bool { return n.kernel != nil && n.kernel.bridge.onPort(n.port) == n }

// Send sends a frame, which must not be modified afterwards.
func (n *NIC) Send(frame []byte) {
	if n.Plugged() {
		n.kernel.path.fromWorkload(frame)
	}
}

// Announce sends a broadcast from which all switches learn where the workload is, like a gratuitous ARP request.
func (n *NIC) Announce() {
	const minFrame, typeRARP = 60, "\x80\x35"
	frame := make([]byte, minFrame)
	copy(frame, "\xff\xff\xff\xff\xff\xff"+string(n.MAC[:])+typeRARP)
	n.Send(frame)
}

// A bridge is the part of the Linux bridge that leads to the workloads.
type bridge struct {
	mu   sync.Mutex
	nics []*NIC // replaced, but never modified
}

func (b *bridge) plug(nic *NIC) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.nics = append(slices.Clip(b.nics), nic)
}

func (b *bridge) unplug(port string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.nics = slices.DeleteFunc(slices.Clone(b.nics), func(nic *NIC) bool { return nic.port == port })
}

func (b *bridge) unplugAll() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.nics = nil
}

func (b *bridge) all() []*NIC {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.nics
}

// onPort returns the NIC on a port, or nil.
func (b *bridge) onPort(port string) *NIC {
	for _, nic := range b.all() {
		if nic.port == port {
			return nic
		}
	}
	return nil
}

// deliver passes a frame to the workloads for which it is meant. It reports whether the frame has
// thereby reached all its destinations.
func (b *bridge) deliver(frame []byte) (done bool) {
	dst, src := overlay.MAC(frame), overlay.MAC(frame[6:])
	for _, nic := range b.all() {
		if nic.MAC == dst {
			nic.receive(frame)
			return true
		}
		if dst.IsGroup() && nic.MAC != src {
			nic.receive(frame)
		}
	}
	return false
}
