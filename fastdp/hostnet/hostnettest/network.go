package hostnettest

import (
	"fmt"
	"net/netip"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
)

// maxInFlight bounds the packets in a Network, so that a forwarding loop cannot use all memory.
const maxInFlight = 10_000

// A Network carries the packets of kernel tunnels between machines, in order and without delay. It drops a
// packet unless the IPsec policies and keys of both machines let it pass. The zero value is an empty network.
// It need not be closed, and is safe for concurrent use.
type Network struct {
	mu         sync.Mutex
	machines   map[netip.Addr]*fakehost.Machine
	inFlight   []tunnelPacket
	delivering bool // a goroutine works through inFlight
}

type tunnelPacket struct {
	from netip.Addr
	to   netip.AddrPort
	data []byte
}

// AddMachine is like [NewMachine], but connects the machine to the network. Tunnels follow the connections of
// the mesh, so use the same address for meshtest.Network.Host. AddMachine panics if the address is invalid or in use.
func (n *Network) AddMachine(addr netip.Addr, c Config) *Machine {
	n.mu.Lock()
	defer n.mu.Unlock()

	if !addr.IsValid() || n.machines[addr] != nil {
		panic(fmt.Sprintf("hostnettest: add machine %s: the address is invalid or in use", addr))
	}

	m := NewMachine(c)
	m.engine().Connect(fakehost.Underlay{
		Addr:     addr,
		Transmit: func(to netip.AddrPort, data []byte) { n.send(tunnelPacket{addr, to, data}) },
	})

	if n.machines == nil {
		n.machines = map[netip.Addr]*fakehost.Machine{}
	}
	n.machines[addr] = m.engine()
	return m
}

// send queues a packet. The sender's Open vSwitch may hold its lock, and the receiver may respond at once, so
// the packet must arrive in another goroutine.
func (n *Network) send(p tunnelPacket) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if len(n.inFlight) >= maxInFlight || n.machines[p.to.Addr()] == nil {
		return
	}
	n.inFlight = append(n.inFlight, p)

	if !n.delivering {
		n.delivering = true
		go n.deliver()
	}
}

// deliver returns when no packet is in flight.
func (n *Network) deliver() {
	for {
		n.mu.Lock()
		if len(n.inFlight) == 0 {
			n.delivering = false
			n.mu.Unlock()
			return
		}
		p := n.inFlight[0]
		n.inFlight = n.inFlight[1:]
		from, to := n.machines[p.from], n.machines[p.to.Addr()]
		n.mu.Unlock()

		trace := ipsectest.Send(from.ESP(), to.ESP(), ipsectest.Packet{Src: p.from, Dst: p.to.Addr(), Port: p.to.Port()})
		if trace.Outcome == ipsectest.Plain || trace.Outcome == ipsectest.Encrypted {
			to.Receive(p.from, p.to.Port(), p.data)
		}
	}
}
