package simhost

import (
	"context"
	"errors"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// adapt replaces the parts of nodetest's machine that carry packets.
func (p *process) adapt(m *machine.Machine) {
	h := p.kernel.host
	m.Kernel = nodeKernel{m.Kernel, p}
	m.Underlay = &simulated.Host{
		Name:      h.Name,
		Addr:      h.addr,
		TCP:       tcpStack{p},
		ListenUDP: p.listenUDP,
		Probed:    func(gateway peer.Name, direct bool) { h.net.observer.Probed(h, gateway, direct) },
	}
}

// nodeKernel connects nodetest's kernel, which keeps the interfaces, to the kernel that forwards their frames.
type nodeKernel struct {
	machine.Kernel
	process *process
}

func (k nodeKernel) OpenHost(c hostnet.Config) (machine.Host, error) {
	host, err := k.Kernel.OpenHost(c)
	if err != nil {
		return nil, err
	}
	return &nodeHost{Host: host, process: k.process, self: c.Peer.Name, tap: tap{k.process.newHandle()}}, nil
}

func (k nodeKernel) RemovePair(port string) error {
	k.process.kernel.bridge.unplug(port)
	return k.Kernel.RemovePair(port)
}

// nodeHost stands in for a [hostnet.Host].
type nodeHost struct {
	machine.Host
	process *process
	self    peer.Name
	tap     tap
}

func (h *nodeHost) Port() overlay.Port { return h.tap }

func (h *nodeHost) OpenESP() (ipsec.Kernel, error) { return h.process.kernel.esp, nil }

func (h *nodeHost) OpenGuests() machine.Guests { return nodeGuests{h.Host.OpenGuests(), h.process} }

func (h *nodeHost) Status() hostnet.Status {
	st := h.Host.Status()
	st.Mode = h.process.kernel.host.Mode
	return st
}

func (h *nodeHost) NewDatapath(c fastdp.Config) (*fastdp.Datapath, error) {
	c.Self = h.self
	c.UserPort = tapName
	return h.process.kernel.path.newDatapath(h.process, c)
}

func (h *nodeHost) Detach(ctx context.Context, port string) error {
	h.process.kernel.bridge.unplug(port)
	return h.Host.Detach(ctx, port)
}

func (h *nodeHost) Release(ctx context.Context, port string) error { return h.Detach(ctx, port) }

// nodeGuests lets a node announce a virtual machine that has moved.
type nodeGuests struct {
	machine.Guests
	process *process
}

func (g nodeGuests) Announce(_ context.Context, vm guest.Guest) error {
	if nic := g.process.kernel.bridge.onPort(vm.Port); nic != nil {
		g.process.output(nic.Announce)
	}
	return nil
}

// noOffloads implements [netdev.Host] for devices without offloads. Links skip their self-test.
type noOffloads struct{}

func (noOffloads) Send(string, netdev.Frame) error { return errors.ErrUnsupported }
func (noOffloads) Offloads(string) (bool, error)   { return false, errors.ErrUnsupported }
func (noOffloads) SetOffloads(string, bool) error  { return errors.ErrUnsupported }
