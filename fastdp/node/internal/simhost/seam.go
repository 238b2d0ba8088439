package simhost

import (
	"context"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/mesh/peer"
)

// adapt replaces the underlay of nodetest's machine, and lets its virtual machines send frames.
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

type nodeKernel struct {
	machine.Kernel
	process *process
}

func (k nodeKernel) OpenHost(c hostnet.Config) (machine.Host, error) {
	host, err := k.Kernel.OpenHost(c)
	if err != nil {
		return nil, err
	}
	return nodeHost{host, k.process}, nil
}

type nodeHost struct {
	machine.Host
	process *process
}

func (h nodeHost) OpenGuests() machine.Guests { return nodeGuests{h.Host.OpenGuests(), h.process} }

// nodeGuests lets a node announce a virtual machine that has moved.
type nodeGuests struct {
	machine.Guests
	process *process
}

func (g nodeGuests) Announce(_ context.Context, vm guest.Guest) error {
	if nic := g.process.kernel.host.machine.NIC(vm.Port); nic != nil {
		g.process.Output(nic.Announce)
	}
	return nil
}
