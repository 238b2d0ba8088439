// Package machine is the seam between a node and the kernel. Package nodetest replaces the kernel by passing its
// own Machine in node.Config; see [Carrier].
package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"sync/atomic"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/mesh/vswitch"
)

// ErrUnsupported is node.ErrUnsupported.
var ErrUnsupported = workload.ErrUnsupported

// Host is the part of [hostnet.Host] that a node uses, and of the engine behind it.
type Host interface {
	hostnet.Wiring
	Prepare(context.Context, hostnet.Attachment) (net.HardwareAddr, error)
	TrackAddresses() (changes func() (map[string][]netip.Prefix, error))
	ObserveDevices(changed func(name string))

	AddWorkload(netip.Addr)
	JoinNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error)
	ExposeNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error)
	Network(port string) netip.Prefix
	Suspend(port string, suspended bool) error

	// CheckExisting and Release are for the devices that a hypervisor has created. Release is like Detach,
	// but never deletes a device.
	CheckExisting(port string) error
	Release(ctx context.Context, port string) error

	// OpenAccess and OpenGuests may each be called once, before Run.
	OpenAccess(gate.SourceConfig) Access
	OpenGuests() Guests
	DHCP() *dhcp.Server    // nil on a simulated machine
	Public() *hostnet.Host // nil on a simulated machine

	ObserveClaim(vswitch.Claim)

	Maintain(name string, task func(context.Context) (repairs []string, err error))
	WakeTasks()
	FirewallTrouble() []firewall.Trouble // the firewall warnings of Status, with their subjects
	// RevertOnClose makes Close undo a change of mode. It is for a start that fails.
	RevertOnClose()
}

// Rules is the part of [nsrules.Engine] that a node uses.
type Rules interface {
	Update(namespace.Identity, []nsrules.Client)
	Forget(namespace.Identity)
	Revert(namespace.Identity)
	Wait(context.Context, namespace.Identity) error
	Settle(...namespace.Identity)
	Status() []nsrules.Status
	Run(context.Context) error
	Close() error
}

// Access is the part of [gate.Source] that a node uses.
type Access interface {
	Prepare(subnets func() []netip.Prefix) error
	Apply(gate.Change) error
	Stage(gate.Change)
	Sealed(ports []string) map[string]bool
	Review(func(gate.Flow) gate.Fate) (ended int, err error)
	ReadLog(ctx context.Context, denied func(acl.Denial)) error
}

// A Machine gives one run of a node access to its host, which is either real or simulated.
type Machine struct {
	Kernel
	Rules    Rules
	Underlay *simulated.Host // nil on the real machine
	Root     string          // the root of the file system that holds the machine's IDs
	Entropy  string          // random text for the name of a new node; empty if tests need the same name in every run
	// NoNFTables is the cause and the remedy if the kernel has no nftables at all, and otherwise nil.
	NoNFTables error
	// ServeDNS, if not nil, replaces the DNS server and its sockets. It receives the zone of each client, and the
	// judge of the queries for outside names.
	ServeDNS func(zoneOf func(client netip.Addr) dnsserver.Zone, screener Screener)
	// Crashing is set while a simulated machine kills its node, which then does not announce its stop.
	Crashing atomic.Bool
	// BeforeStep, if not nil, is called before each step of a change to a workload that may be undone. An error
	// fails that step.
	BeforeStep func(id, step string) error

	links *wiring.LinkCache // nil on a simulated machine
}

// Kernel is the real kernel or a simulated kernel. Unless they say otherwise, the methods behave like their
// namesakes in packages device, namespace and wiring. They are safe for concurrent use.
type Kernel interface {
	Bridges
	Devices
	Routing
	NeighbourTable
	Namespaces
	Interfaces
}

// Bridges opens and removes the wiring of a bridge.
type Bridges interface {
	Lock(bridge string) (io.Closer, error)
	OpenHost(hostnet.Config) (Host, error)
	ResetBridge(bridge string, links wiring.Links, w wiring.Wiring, save func(wiring.Wiring) error) error // wiring.Reset
	ResetEncryption(tunnelPorts ...uint16) error
}

// Devices are the network devices in the host's own namespace.
type Devices interface {
	Lookup(name string) (device.Link, error)
	ReadLinks() (wiring.Links, error)
	Addresses(device string) ([]netip.Prefix, error)
	Addresses6(device string) ([]netip.Prefix, error)
	RemoveAddress(device string, addr netip.Prefix) error
	RemovePair(port string) error
	// Held reports whether a program has a TAP device open. If the kernel cannot tell, it reports true.
	Held(port string) bool
}

// Routing is the host's IP stack.
type Routing interface {
	// AddressedDevices returns the devices that have IP addresses.
	AddressedDevices() ([]AddressedDevice, error)
	IsLocal(netip.Addr) bool
	LocalRanges() ([]netip.Prefix, error)
	LinkPrefixes() ([]netip.Prefix, error)
	Overlap(r netip.Prefix, except ...string) (route string, err error)
	ReadHostRouting(except ...string) (device.HostRouting, error)
	WatchSubnets(ctx context.Context, changed func()) error
	WatchHostRouting(ctx context.Context, changed func()) error
	IPv6Enabled() bool
	RaiseNeighbourLimits(netip.Prefix, *slog.Logger)
}

// NeighbourTable is the host's ARP table and IPv6 neighbour table.
type NeighbourTable interface {
	Neighbours(device.NextHop) ([]device.Neighbour, error)
	ProbeNeighbours(device.NextHop, []netip.Addr) error
}

// Namespaces finds the namespaces of containers, and the ports that lead into them.
type Namespaces interface {
	// Identify accepts a path, a name or a process ID, like [namespace.Resolve].
	Identify(ref string) (namespace.Ref, error)
	Inode(path string) uint64
	Search(namespace.Identity) (path string)
	// Containers omits the ports for which skip reports true. A container has no NetNS if this process
	// has no path to its namespace.
	Containers(bridge string, skip func(port string) bool) ([]device.Container, error)
	Ports(namespace.Ref) ([]string, error)
	Exits(netns string, ports []string) ([]string, error)
	PortOf(ns namespace.Ref, iface, bridge string) (string, error)
}

// Interfaces reads and changes the container's end of a veth pair.
type Interfaces interface {
	ContainerAddresses6(netns, port string) ([]netip.Prefix, error)
	RemoveContainerAddress(netns, port string, addr netip.Prefix) error
	// ReplaceGateway removes the default route if next is zero.
	ReplaceGateway(netns, port string, old, next netip.Addr) error
	SetContainerMTU(netns, port string, mtu int) error
}

// A Carrier holds a Machine. node.Config embeds a Carrier under an unexported name, so that package nodetest can
// replace the machine without an exported field.
type Carrier struct {
	machine *Machine
	adapt   func(*Machine)
}

func (c *Carrier) machineCarrier() *Carrier { return c }

type carrying interface{ machineCarrier() *Carrier }

// Use makes node.Join and node.Reset use m. config is a *node.Config.
func Use(config carrying, m *Machine) {
	c := config.machineCarrier()
	if c.adapt != nil {
		c.adapt(m)
	}
	c.machine = m
}

// Adapt makes a later call of [Use] pass its Machine to f, which may replace parts of it. That is how
// package simhost adds a data plane to the hosts of package nodetest.
func Adapt(config carrying, f func(*Machine)) { config.machineCarrier().adapt = f }

// Of returns the machine of a *node.Config, which is the real machine unless [Use] was called.
func Of(config carrying) (*Machine, error) {
	if m := config.machineCarrier().machine; m != nil {
		return m, nil
	}
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("run a node on %s: %w", runtime.GOOS, errors.ErrUnsupported)
	}
	return Real(), nil
}

// A Screener is the function that a node sets as dnsserver.Config.Screen.
type Screener func(screen.Query) screen.Verdict
