package simhost

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// An Observer watches a Network. Its methods are called concurrently, and must not block or retain their arguments.
type Observer interface {
	// Exposed is called with all data that the underlay carries without the protection of ESP.
	Exposed(from *Host, data []byte)
	// Traced is called for each step of a frame through the kernel of a host.
	Traced(at *Host, step Step, frame []byte)
	// Stormed is called once if the underlay carries a storm of datagrams. It drops all datagrams from then on.
	Stormed(from, to netip.AddrPort)
	// Probed is called whenever a standby has checked its direct path to an active gateway.
	Probed(standby *Host, gateway peer.Name, direct bool)
}

// A Step is something that a kernel does with a frame.
type Step = fakehost.Step

const (
	ToUserSpace   = fakehost.ToUserSpace
	DroppedByFlow = fakehost.DroppedByFlow

	Tunnelled     Step = "sends it through a tunnel"
	NoKeyToSend   Step = "has no IPsec policy or key to send it"
	NoKeyToAccept Step = "has no IPsec policy or key to accept it"
)

// A Network is the underlay between hosts. It is safe for concurrent use.
type Network struct {
	t        testing.TB
	delay    time.Duration
	observer Observer
	nodes    *nodetest.Network
	tcp      *meshtest.Network
	udp      *udpsim.Network
	storms   stormBreaker
	meter    atomic.Pointer[Meter]

	mu      sync.Mutex
	hosts   []*Host
	blocked map[blockade]int // overlapping faults may block the same traffic
}

// A Protocol selects traffic on the underlay.
type Protocol uint8

const (
	UDP         Protocol = iota // sleeve and the kernel's tunnels
	TCP                         // the connections of the mesh
	Sleeve                      // only the overlay in user space
	Tunnels                     // only the kernel's tunnels
	LongPackets                 // only the kernel's tunnel packets above longPacket bytes
)

// longPacket is the path MTU while LongPackets are blocked.
const longPacket = 1000

// A blockade is the traffic of one protocol from one host to another.
type blockade struct {
	protocol Protocol
	from, to netip.Addr
}

// newBlockade gives both directions of TCP the same value.
func newBlockade(p Protocol, from, to netip.Addr) blockade {
	if p == TCP && to.Less(from) {
		from, to = to, from
	}
	return blockade{p, from, to}
}

// NewNetwork returns a network with a one-way delay. When the test ends, its hosts are powered off.
func NewNetwork(t testing.TB, delay time.Duration, observer Observer) *Network {
	n := &Network{
		t:        t,
		delay:    delay,
		observer: observer,
		nodes:    nodetest.NewNetwork(t, delay),
		tcp:      meshtest.NewNetwork(delay),
		udp:      udpsim.New(1, udpsim.Conditions{}),
		blocked:  map[blockade]int{},
	}
	n.udp.Shape(n.shape)

	t.Cleanup(func() {
		for _, h := range n.all() {
			h.shutDown()
		}
	})
	return n
}

func (n *Network) all() []*Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.hosts)
}

// SetName makes a DNS name of the underlay resolve to some hosts.
func (n *Network) SetName(name string, hosts ...*Host) {
	var addrs []netip.Addr
	for _, h := range hosts {
		addrs = append(addrs, h.addr)
	}
	n.tcp.SetName(name, addrs...)
}

// hostAt returns the host with an address, or nil.
func (n *Network) hostAt(addr netip.Addr) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, h := range n.hosts {
		if h.addr == addr {
			return h
		}
	}
	return nil
}

// shape implements [udpsim.Shaper].
func (n *Network) shape(from, to netip.AddrPort, size int) time.Duration {
	n.meter.Load().countUDP(from.Addr(), to.Addr(), size)

	stormy, first := n.storms.count()
	if first {
		n.observer.Stormed(from, to)
	}

	blocked := func(p Protocol) bool { return n.isBlocked(p, from.Addr(), to.Addr()) }
	switch inTunnel := to.Port() == fastdp.DefaultPort; {
	case stormy || blocked(UDP):
	case !inTunnel && blocked(Sleeve):
	case inTunnel && blocked(Tunnels):
	case inTunnel && size > longPacket && blocked(LongPackets):
	default:
		return n.delay
	}
	return -1
}

func (n *Network) isBlocked(p Protocol, from, to netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.blocked[newBlockade(p, from, to)] > 0
}

// Block silently drops the packets of a protocol from one host to another, until unblock is called. A TCP
// connection then stalls in both directions, because its acknowledgements are lost too.
func (n *Network) Block(p Protocol, from, to *Host) (unblock func()) {
	b := newBlockade(p, from.addr, to.addr)
	n.count(b, +1)
	return func() { n.count(b, -1) }
}

func (n *Network) count(b blockade, change int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.blocked[b] += change

	switch {
	case b.protocol != TCP:
	case n.blocked[b] > 0:
		n.tcp.Cut(b.from, b.to)
	default:
		n.tcp.Heal(b.from, b.to)
	}
}
