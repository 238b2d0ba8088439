package simhost

import (
	"net/netip"
	"sync"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/sleeve"
)

const vxlanHeader = 8

// A kernel connects the fake machine of a host to the underlay, from a boot until the power goes off.
type kernel struct {
	host    *Host
	tunnels *udpsim.Socket

	mu      sync.Mutex
	sockets *sockets // nil if they are closed
}

func boot(h *Host) *kernel {
	k := &kernel{host: h}

	// The port is free, because the previous kernel has halted.
	k.tunnels, _ = h.net.udp.HostAt(h.addr).Listen(netip.AddrPortFrom(h.addr, fastdp.DefaultPort))
	h.machine.Connect(fakehost.Underlay{
		Addr:     h.addr,
		Transmit: k.transmit,
		Trace:    k.trace,
		Failed:   func(err error) { h.net.t.Errorf("Open vSwitch on host %s: %v", h, err) },
	})

	go receive(k.tunnels, func(m sleeve.Message) { h.machine.Receive(m.Remote.Addr(), fastdp.DefaultPort, m.Data) })
	return k
}

func (k *kernel) isRunning() bool { return k.host.kernel.Load() == k }

func (k *kernel) halt() {
	k.closeSockets()
	_ = k.tunnels.Close() // it reports no errors
}

// openSockets returns the sockets of the previous daemon if they are still open, and otherwise new sockets.
func (k *kernel) openSockets() (_ *sockets, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.sockets == nil {
		k.sockets, err = newSockets(k.host)
	}
	return k.sockets, err
}

func (k *kernel) closeSockets() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.sockets != nil {
		k.sockets.close()
		k.sockets = nil
	}
}

func (k *kernel) trace(step Step, frame []byte) { k.host.net.observer.Traced(k.host, step, frame) }

// transmit sends a VXLAN packet if the IPsec policies and keys of both hosts let it pass.
func (k *kernel) transmit(destination netip.AddrPort, packet []byte) {
	network, remote := k.host.net, destination.Addr()
	to := network.hostAt(remote)
	if to == nil {
		network.t.Errorf("host %s sent a tunnel packet to %s, which is no host", k.host, remote)
		return
	}

	receiver := ipsectest.NewKernel() // stands in for a host without power
	if to.kernel.Load() != nil {
		receiver = to.machine.ESP()
	}
	trace := ipsectest.Send(k.host.machine.ESP(), receiver, ipsectest.Packet{Src: k.host.addr, Dst: remote, Port: fastdp.DefaultPort})
	if trace.Exposed {
		network.observer.Exposed(k.host, packet)
	}

	switch frame := packet[vxlanHeader:]; trace.Outcome {
	case ipsectest.Unsent:
		k.trace(NoKeyToSend, frame)
	case ipsectest.Refused:
		network.observer.Traced(to, NoKeyToAccept, frame)
	default:
		k.trace(Tunnelled, frame)
		if !trace.Exposed {
			network.meter.Load().countESP(k.host.addr, remote, len(packet))
		}
		message := sleeve.Message{Data: packet, Remote: netip.AddrPortFrom(remote, fastdp.DefaultPort)}
		_, _ = k.tunnels.WriteBatch([]sleeve.Message{message}) // it fails only if the kernel has halted
	}
}
