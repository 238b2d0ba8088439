package fakehost

import (
	"context"
	"errors"
	"net/netip"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/bridged"
	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/internal/simkernel"
	"github.com/overweave/overweave/mesh/overlay"
)

// vxlan is the data path of hostnet.ModeBridgedVXLAN. It implements [bridged.SimulatedHost].
type vxlan struct {
	*bridge
	devices *bridged.Simulated
}

func newVXLAN(b *bridge) *vxlan {
	v := &vxlan{bridge: b}
	v.devices = bridged.NewSimulated(v)
	return v
}

func (v *vxlan) newDatapath(h *Host, c fastdp.Config) (*fastdp.Datapath, error) {
	simkernel.Use(&c, simkernel.Kernel{Devices: noOffloads{}, Bridge: v.devices.For(vxlanProcess{h.process, h})})
	return fastdp.New(c)
}

func (v *vxlan) fromWorkload(_ *NIC, frame []byte) {
	if v.devices.Send(frame) {
		return
	}
	if !v.deliver(frame) {
		v.toSwitch(frame)
	}
}

func (v *vxlan) fromSwitch(frame []byte) { v.Deliver(frame) }

func (v *vxlan) fromTunnel(local, remote netip.Addr, port uint16, packet []byte) {
	v.devices.Receive(bridged.Path{Local: local, Remote: remote, Port: port}, packet)
}

// Deliver drops a frame that the bridge would steer to a sender, because the bridge isolates the TAP
// device and the tunnels from each other.
func (v *vxlan) Deliver(frame []byte) {
	if !v.devices.Steers(overlay.MAC(frame)) {
		v.deliver(frame)
	}
}

func (v *vxlan) LocalMACs() map[overlay.MAC]int {
	ports := map[overlay.MAC]int{}
	for _, nic := range v.plugged() {
		ports[nic.MAC] = 0 // only the shortcut needs the index of the port
	}
	return ports
}

func (v *vxlan) Transmit(p bridged.Path, packet []byte) {
	v.machine.transmit(netip.AddrPortFrom(p.Remote, p.Port), packet)
}

func (v *vxlan) Upcall(frame []byte, handle func()) {
	v.toUserSpace(frame, func(s *sockets) { s.raw.Push(handle) })
}

// vxlanProcess implements [bridged.SimulatedProcess].
type vxlanProcess struct {
	*Process
	host *Host
}

func (p vxlanProcess) Transmit(path bridged.Path, packet []byte) {
	p.Output(func() { p.host.machine.transmit(netip.AddrPortFrom(path.Remote, path.Port), packet) })
}

func (p vxlanProcess) Serve(ctx context.Context) {
	socket := p.NewHandle()
	defer socket.close()
	defer context.AfterFunc(ctx, socket.close)()

	for {
		upcalls, err := p.host.sockets.raw.Read(socket, 1)
		if err != nil {
			return
		}
		upcalls[0]()
	}
}

// noOffloads implements [netdev.Host] for devices without offloads. Links skip their self-test.
type noOffloads struct{}

func (noOffloads) Send(string, netdev.Frame) error { return errors.ErrUnsupported }
func (noOffloads) Offloads(string) (bool, error)   { return false, errors.ErrUnsupported }
func (noOffloads) SetOffloads(string, bool) error  { return errors.ErrUnsupported }
