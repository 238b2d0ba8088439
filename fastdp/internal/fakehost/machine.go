// Package fakehost is a Linux machine in memory, on which a program can open the equivalent of a
// hostnet.Host. Package hostnettest is its public face, and documents what it models. Packages nodetest
// and simhost use the further methods that a node and its simulation need.
//
// The state has three lifetimes:
//
//   - A [Machine] keeps its namespaces, devices, flows and ESP state until [Machine.Reboot].
//   - A [Process] is one run of a program. Its handles stop working when it exits.
//   - A [Host] lasts from [Machine.Open] until [Host.Close].
//
// One mutex guards the namespaces and devices of a Machine. The fake Open vSwitch delivers frames while
// it holds its own lock, so no code may call Open vSwitch, or a function of the user, with that mutex held.
package fakehost

import (
	"fmt"
	"io"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
	"github.com/overweave/overweave/odp/odptest"
)

// Config describes the kernel of a [Machine].
type Config struct {
	NoOpenVSwitch bool
	NoVXLAN       bool // rules out hostnet.ModeBridgedVXLAN
	NoESP         bool

	// AssumeTAPs lets hostnet.Attachment.Existing succeed without a call of [Machine.AddTAP].
	AssumeTAPs bool
}

// An Underlay connects the tunnels of a Machine to other machines. Its functions are called
// concurrently, and must not block.
type Underlay struct {
	Addr netip.Addr
	// Transmit sends a VXLAN packet, which it may retain. It must apply the IPsec policies, and must
	// call [Machine.Receive] in another goroutine.
	Transmit func(to netip.AddrPort, packet []byte)
	// Trace, if not nil, is called for the steps of a frame through the kernel. The frame may be nil.
	Trace func(Step, []byte)
	// Failed, if not nil, is called if the fake Open vSwitch cannot apply its flows to a frame.
	Failed func(error)
}

// A Step is something that a kernel does with a frame.
type Step string

const (
	ToUserSpace   Step = "passes it to user space" // even if no daemon is running
	DroppedByFlow Step = "drops it in a flow, or makes an upcall"
)

// A Machine is a fake Linux machine. It is safe for concurrent use.
type Machine struct {
	Faults Faults

	cfg      Config
	underlay atomic.Pointer[Underlay] // nil if the machine is not connected
	process  atomic.Pointer[Process]  // nil unless Start was called

	mu         sync.Mutex
	boots      int
	serial     uint64 // the number of namespaces since the last boot
	noCookies  bool
	indexes    int // the number of devices since the last boot
	own        *netNS
	namespaces map[string]*netNS // of the containers, by path
	bridges    map[string]*bridge
	locked     map[string]bool  // by the name of the bridge
	hosts      map[string]*Host // the open hosts, by the name of the bridge
	ovs        *odptest.Kernel  // nil until it is needed
	esp        *ipsectest.Kernel
}

// New returns a machine that has just booted.
func New(c Config) *Machine {
	m := &Machine{cfg: c}
	m.Reboot()
	return m
}

// Reboot removes all namespaces, devices, flows and ESP state. No Host may be open.
func (m *Machine) Reboot() {
	m.mu.Lock()
	old := m.bridges
	for _, b := range old {
		b.nics = nil
	}

	m.boots++
	m.serial = 0
	m.indexes = 0
	m.own = m.newNetNS("")
	m.namespaces = map[string]*netNS{}
	m.bridges = map[string]*bridge{}
	m.locked = map[string]bool{}
	m.hosts = map[string]*Host{}
	m.ovs = nil
	m.esp = ipsectest.NewKernel()
	m.mu.Unlock()

	for _, b := range old {
		b.closeSockets()
	}
}

// Connect gives the machine an underlay. Without an underlay, its tunnels drop their packets.
func (m *Machine) Connect(u Underlay) { m.underlay.Store(&u) }

// Connected reports whether the machine has an underlay.
func (m *Machine) Connected() bool { return m.underlay.Load() != nil }

// ESP returns the IPsec databases of the current boot.
func (m *Machine) ESP() *ipsectest.Kernel {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.esp
}

// Lock reserves a bridge until the result is closed, like wiring.Lock.
func (m *Machine) Lock(bridge string) (io.Closer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	locked := m.locked
	if locked[bridge] {
		return nil, fmt.Errorf("lock bridge %s: %w by another daemon", bridge, hostnet.ErrInUse)
	}
	locked[bridge] = true

	return unlocker(sync.OnceFunc(func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(locked, bridge)
	})), nil
}

type unlocker func()

func (unlock unlocker) Close() error {
	unlock()
	return nil
}

// HasOpenHost reports whether a program has opened a Host and not closed it.
func (m *Machine) HasOpenHost() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.hosts) > 0
}

// changed tells the open hosts that devices have changed, as netlink notifications do.
func (m *Machine) changed(devices ...string) {
	m.mu.Lock()
	var hosts []*Host
	for _, h := range m.hosts {
		hosts = append(hosts, h)
	}
	m.mu.Unlock()

	for _, h := range hosts {
		for _, name := range devices {
			h.deviceChanged(name)
		}
	}
}

// A Carrier holds a Machine. hostnettest.Machine embeds a Carrier under an unexported name, so that
// package nodetest can reach the methods that are not public.
type Carrier struct{ machine *Machine }

func (c *Carrier) machineCarrier() *Carrier { return c }

type carrying interface{ machineCarrier() *Carrier }

// Use puts a Machine into a *hostnettest.Machine.
func Use(public carrying, m *Machine) { public.machineCarrier().machine = m }

// Of returns the Machine behind a *hostnettest.Machine.
func Of(public carrying) *Machine { return public.machineCarrier().machine }
