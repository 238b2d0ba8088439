package simhost

import (
	"net"
	"net/netip"
	"sync"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/sleeve"
)

// A kernel is the state of a host that outlives a daemon, but not a reboot.
type kernel struct {
	host    *Host
	bridge  bridge
	path    dataPath
	esp     *ipsectest.Kernel
	tunnels *udpsim.Socket

	mu      sync.Mutex
	sockets *sockets // nil if they are closed
}

// A dataPath connects the bridge, the TAP device and the tunnels, as one mode of package hostnet does. Its
// methods may retain their arguments.
type dataPath interface {
	// newDatapath completes a configuration and calls [fastdp.New].
	newDatapath(*process, fastdp.Config) (*fastdp.Datapath, error)

	fromWorkload(frame []byte)
	fromSwitch(frame []byte)
	fromTunnel(remote netip.Addr, packet []byte)
}

func boot(h *Host) *kernel {
	k := &kernel{host: h, esp: ipsectest.NewKernel()}

	// A daemon that has been killed must not remove its keys while its goroutines stop.
	k.esp.OnRequest(func(string) error {
		if !h.process.Load().Alive() {
			return net.ErrClosed
		}
		return nil
	})

	switch h.Mode {
	case hostnet.ModeBridgedFastdp:
		k.path = newOpenVSwitch(k)
	case hostnet.ModeBridgedVXLAN:
		k.path = newVXLAN(k)
	default:
		k.path = userSpace{k}
	}

	// The port is free, because the previous kernel has halted.
	k.tunnels, _ = h.net.udp.HostAt(h.addr).Listen(netip.AddrPortFrom(h.addr, fastdp.DefaultPort))
	go receive(k.tunnels, func(m sleeve.Message) { k.path.fromTunnel(m.Remote.Addr(), m.Data) })
	return k
}

func (k *kernel) halt() {
	k.bridge.unplugAll()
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

// toUserSpace calls enqueue with the daemon's sockets, unless they are closed. frame may be nil.
func (k *kernel) toUserSpace(frame []byte, enqueue func(*sockets)) {
	k.trace(ToUserSpace, frame)

	k.mu.Lock()
	defer k.mu.Unlock()
	if k.sockets != nil {
		enqueue(k.sockets)
	}
}

// toSwitch queues a frame on the TAP device.
func (k *kernel) toSwitch(frame []byte) {
	k.toUserSpace(frame, func(s *sockets) { s.tap.push(frame) })
}

// transmit sends a VXLAN packet if the IPsec policies and keys of both hosts let it pass.
func (k *kernel) transmit(remote netip.Addr, packet []byte) {
	network := k.host.net
	to := network.hostAt(remote)
	if to == nil {
		network.t.Errorf("host %s sent a tunnel packet to %s, which is no host", k.host, remote)
		return
	}

	receiver := ipsectest.NewKernel() // stands in for a host without power
	if other := to.kernel.Load(); other != nil {
		receiver = other.esp
	}
	trace := ipsectest.Send(k.esp, receiver, ipsectest.Packet{Src: k.host.addr, Dst: remote, Port: fastdp.DefaultPort})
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
