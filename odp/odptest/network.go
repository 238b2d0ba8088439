package odptest

import (
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/odp"
)

// maxTunnels is how many tunnels a packet may pass, which ends forwarding loops.
const maxTunnels = 64

// Network connects the tunnels of several kernels. It delivers a packet sent to a tunnel port to the kernel with the tunnel's
// destination address, at the port with the same type and UDP port. It loses no packets. Its methods are safe for concurrent use.
//
// Every delivered packet causes an upcall, unless you call [Network.ApplyFlows].
type Network struct {
	applyFlows atomic.Bool

	mu    sync.Mutex
	hosts map[netip.Addr]*Kernel
}

// NewNetwork returns a network without kernels.
func NewNetwork() *Network { return &Network{hosts: map[netip.Addr]*Kernel{}} }

// Attach connects a kernel to the network, so that it receives the tunnel packets for addr. Call it
// again to give a kernel more addresses.
func (n *Network) Attach(k *Kernel, addr netip.Addr) {
	k.with(func() { k.network = n })
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hosts[addr] = k
}

// ApplyFlows makes the kernels apply their flows to the packets from tunnels, as [Kernel.Inject] does. Use
// it to test that a kernel keeps forwarding while its program is down. A flow's outputs to tunnels travel on,
// through up to 64 tunnels, and [Kernel.Delivered] lists all outputs. A packet causes an upcall if no flow
// matches, or if it needs a feature that is not modelled.
func (n *Network) ApplyFlows() { n.applyFlows.Store(true) }

func (n *Network) host(addr netip.Addr) *Kernel {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.hosts[addr]
}

// Send simulates a frame that arrives on the named vport. It causes an upcall without consulting the
// flows; use [Kernel.Inject] to apply them. The upcall's key contains only the input port and the
// Ethernet header. Send reports whether the upcall was delivered, as [Kernel.Miss] does.
func (k *Kernel) Send(device string, frame []byte) (delivered bool) {
	k.with(func() {
		if d, v := k.portNamed(device); v != nil {
			delivered = k.arrive(d, v, nil, frame)
		}
	})
	return delivered
}

// Delivered returns the frames that [odp.Conn.Execute] has output to the named vport, in order. The
// frames are returned as they were passed to Execute, without the effects of other actions, unless
// the actions include CT or Recirc. Such actions run in full, as they do in [Kernel.Inject]. After
// [Network.ApplyFlows], the result includes the outputs of flows for the packets from tunnels.
func (k *Kernel) Delivered(device string) (frames [][]byte) {
	k.with(func() {
		for _, e := range k.executed {
			k.outputs(e, func(v *vport, _ *odp.Tunnel, frame []byte) {
				if v.name == device {
					frames = append(frames, frame)
				}
			})
		}
	})
	return frames
}

// arrive causes an upcall for a packet received by a port. The caller holds mu.
func (k *Kernel) arrive(d *datapath, v *vport, tunnel *odp.Tunnel, frame []byte) bool {
	if len(frame) < 14 {
		return false
	}
	keys := []odp.Key{
		odp.InPort(v.number), odp.Ethernet{Dst: odp.MAC(frame[:6]), Src: odp.MAC(frame[6:12])},
		odp.EtherType(uint16(frame[12])<<8 | uint16(frame[13])),
	}
	if tunnel != nil {
		keys = append(keys, *tunnel)
	}
	return k.miss(d, v.number, frame, Key(keys...))
}

// tunneled is a packet on its way to another kernel.
type tunneled struct {
	port   vport // through which it left
	tunnel odp.Tunnel
	frame  []byte
}

// sendOut queues a packet for the tunnels in its actions. The caller holds mu.
func (k *Kernel) sendOut(e execution) {
	if k.network == nil {
		return
	}
	k.outputs(e, func(v *vport, t *odp.Tunnel, frame []byte) {
		if t != nil && v.isTunnel() {
			k.leaving = append(k.leaving, tunneled{*v, *t, frame})
		}
	})
}

// carry delivers the queued packets. The caller must not hold a lock, because two kernels may send to each other at the same
// time. tunnels is the number of tunnels that the packets have passed.
func (k *Kernel) carry(tunnels int) {
	var leaving []tunneled
	k.with(func() { leaving, k.leaving = k.leaving, nil })
	if tunnels == maxTunnels {
		return
	}

	for _, p := range leaving {
		if to := k.network.host(p.tunnel.Dst); to != nil {
			to.with(func() { to.receive(p) })
			to.carry(tunnels + 1)
		}
	}
}

// receive delivers a packet to the port of its tunnel. The caller holds mu.
func (k *Kernel) receive(p tunneled) {
	for _, d := range k.dps {
		for _, v := range d.ports {
			if v.tunnel == p.port.tunnel {
				t := odp.Tunnel{ID: p.tunnel.ID, Src: p.tunnel.Src, Dst: p.tunnel.Dst, TTL: p.tunnel.TTL, Flags: odp.TunnelKey}
				if !k.network.applyFlows.Load() || !k.forward(v, t, p.frame) {
					k.arrive(d, v, &t, p.frame)
				}
			}
		}
	}
}

// forward applies the flows to a packet from a tunnel, and reports whether the fake was able to. The caller
// holds mu.
func (k *Kernel) forward(v *vport, tunnel odp.Tunnel, frame []byte) bool {
	result, err := k.inject(v.name, frame, tunnel)
	if err != nil {
		return false
	}

	e := execution{result: &result, fromTunnel: true}
	k.executed = append(k.executed, e)
	k.sendOut(e)
	return true
}
