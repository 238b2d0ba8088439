package simhost

import (
	"context"
	"net/netip"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/bridged"
	"github.com/overweave/overweave/fastdp/internal/simkernel"
	"github.com/overweave/overweave/mesh/overlay"
)

// vxlan is the data path of hostnet.ModeBridgedVXLAN. It implements [bridged.SimulatedHost].
type vxlan struct {
	*kernel
	devices *bridged.Simulated
}

func newVXLAN(k *kernel) *vxlan {
	v := &vxlan{kernel: k}
	v.devices = bridged.NewSimulated(v)
	return v
}

func (v *vxlan) newDatapath(p *process, c fastdp.Config) (*fastdp.Datapath, error) {
	c.Bridge = hostnet.DefaultBridge
	simkernel.Use(&c, simkernel.Kernel{Devices: noOffloads{}, Bridge: v.devices.For(vxlanProcess{p})})
	return fastdp.New(c)
}

func (v *vxlan) fromWorkload(frame []byte) {
	if v.devices.Send(frame) {
		return
	}
	if !v.bridge.deliver(frame) {
		v.toSwitch(frame)
	}
}

func (v *vxlan) fromSwitch(frame []byte) { v.Deliver(frame) }

func (v *vxlan) fromTunnel(remote netip.Addr, packet []byte) {
	v.devices.Receive(bridged.Path{Local: v.host.addr, Remote: remote, Port: fastdp.DefaultPort}, packet)
}

// Deliver drops a frame that the bridge would steer to a sender, because the bridge isolates the TAP
// device and the tunnels from each other.
func (v *vxlan) Deliver(frame []byte) {
	if !v.devices.Steers(overlay.MAC(frame)) {
		v.bridge.deliver(frame)
	}
}

func (v *vxlan) LocalMACs() map[overlay.MAC]int {
	ports := map[overlay.MAC]int{}
	for _, nic := range v.bridge.all() {
		ports[nic.MAC] = 0 // only the shortcut needs the index of the port
	}
	return ports
}

func (v *vxlan) Transmit(p bridged.Path, packet []byte) { v.transmit(p.Remote, packet) }

func (v *vxlan) Upcall(frame []byte, handle func()) {
	v.toUserSpace(frame, func(s *sockets) { s.raw.push(handle) })
}

// vxlanProcess implements [bridged.SimulatedProcess].
type vxlanProcess struct{ *process }

func (p vxlanProcess) Transmit(path bridged.Path, packet []byte) {
	p.output(func() { p.kernel.transmit(path.Remote, packet) })
}

func (p vxlanProcess) Serve(ctx context.Context) {
	socket := p.newHandle()
	defer context.AfterFunc(ctx, socket.close)()

	for {
		upcalls, err := p.sockets.raw.read(socket, 1)
		if err != nil {
			return
		}
		upcalls[0]()
	}
}
