package simhost

import (
	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/mesh/overlay"
)

// A NIC is the network interface of a running workload.
type NIC struct {
	Host *Host
	MAC  overlay.MAC

	kernel *kernel
	nic    *fakehost.NIC // nil if the workload had no port
}

// Plug starts a workload that the host's node has attached. receive gets the frames to the workload's MAC
// address, and all broadcasts. It must not block or modify them.
func (h *Host) Plug(w node.Workload, receive func(frame []byte)) *NIC {
	n := &NIC{Host: h, MAC: overlay.MAC(w.MAC), kernel: h.kernel.Load()}
	if n.kernel == nil {
		return n
	}

	// The node may have removed the port since it returned w. The NIC is then not plugged.
	n.nic, _ = h.machine.Plug("", w.Port, func(frame []byte) {
		if n.kernel.isRunning() {
			receive(frame)
		}
	})
	h.control.StartGuest(w)
	n.Announce()
	return n
}

// Unplug stops the workload.
func (n *NIC) Unplug() {
	if n.Plugged() {
		n.nic.Unplug()
	}
}

// Plugged reports false once the workload has stopped, the node has removed its port, or its host has lost power.
func (n *NIC) Plugged() bool { return n.hasPower() && n.nic.Plugged() }

func (n *NIC) hasPower() bool { return n.nic != nil && n.kernel.isRunning() }

// Send sends a frame, which must not be modified afterwards.
func (n *NIC) Send(frame []byte) {
	if n.hasPower() {
		n.nic.Send(frame)
	}
}

// Announce sends a broadcast from which all switches learn where the workload is, like a gratuitous ARP request.
func (n *NIC) Announce() {
	if n.hasPower() {
		n.nic.Announce()
	}
}
