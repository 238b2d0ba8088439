// Package machine is the seam between a node and the kernel. Package nodetest replaces the kernel by passing its
// own Machine in the context of node.Join.
package machine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"runtime"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/balancer"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/host/wiring"
	"github.com/overweave/overweave/mesh/overlay"
)

// Host is the part of [hostnet.Host] that a node uses.
type Host interface {
	hostnet.Attacher
	Prepare(context.Context, hostnet.Attachment) (net.HardwareAddr, error)
	ContainerAddresses() (map[string][]netip.Prefix, error)

	Expose(hostnet.Exposure) error
	ExposeNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error)
	Network(port string) netip.Prefix

	Port() overlay.Port
	NewDatapath(fastdp.Config) (*fastdp.Datapath, error)
	ObserveClaim(overlay.Claim)

	Maintain(name string, task func(context.Context) (repairs []string, err error))
	Wake()
	Run(context.Context) error
	Status() hostnet.Status
	Close() error
}

// Balancer is the part of [balancer.Balancer] that a node uses.
type Balancer interface {
	Apply([]balancer.Client) error
	Forget(netns string)
	Err(netns string) error
	Conflicts() map[string][]string
	Run(context.Context) error
}

// A Machine is what one run of a node knows about its host. Unless they say otherwise, the functions behave like
// their namesakes in packages device and wiring.
type Machine struct {
	Underlay *simulated.Host // nil on the real machine
	Root     string          // the root of the file system that holds the machine's IDs
	Entropy  string          // random text for the name of a new node; empty if tests need the same name in every run
	OpenHost func(hostnet.Config) (Host, error)
	Balancer Balancer
	// ServeDNS, if not nil, replaces the DNS server and its sockets. It receives the zone of each client.
	ServeDNS func(zoneOf func(client netip.Addr) dnsserver.Zone)

	// The host's own namespace.
	Lock                  func(bridge string) (io.Closer, error)
	Lookup                func(name string) (device.Link, error)
	ReadLinks             func() (wiring.Links, error)
	BridgeAddr            func(bridge string) net.HardwareAddr
	Addresses, Addresses6 func(device string) ([]netip.Prefix, error)
	RemoveAddress         func(device string, addr netip.Prefix) error
	LocalSubnets          func() ([]netip.Prefix, error) // see localSubnets
	Overlap               func(r netip.Prefix, except ...string) (route string, err error)
	ReadHostRouting       func(except ...string) (device.HostRouting, error)
	WatchHostRouting      func(context.Context, func()) error
	IPv6Enabled           func() bool
	RaiseNeighbourLimits  func(netip.Prefix, *slog.Logger)
	RemovePair            func(port string) error
	ResetBridge           func(bridge string, links wiring.Links, w wiring.Wiring, save func(wiring.Wiring) error) error // wiring.Reset
	ResetEncryption       func(tunnelPorts ...uint16) error

	// The namespaces of containers.
	Containers             func(bridge string) ([]device.Container, error)
	ResolveNetNS           func(ref string) (path string, err error)
	NetNSID                func(path string) (string, error)
	NetNSGone              func(path string) bool
	Ports                  func(netns string) ([]string, error)
	PortOf                 func(netns, iface, bridge string) (string, error)
	ContainerAddresses6    func(netns, port string) ([]netip.Prefix, error)
	RemoveContainerAddress func(netns, port string, addr netip.Prefix) error
	ReplaceGateway         func(netns, port string, old, next netip.Addr) error
	SetContainerMTU        func(netns, port string, mtu int) error
}

// Real returns the machine on which the process runs.
func Real() *Machine {
	return &Machine{
		Root: "/", Entropy: rand.Text(), OpenHost: openHost, Balancer: new(balancer.Balancer),

		Lock: wiring.Lock, Lookup: device.Lookup, ReadLinks: wiring.ReadLinks, BridgeAddr: device.BridgeAddr,
		Addresses: device.Addresses, Addresses6: device.Addresses6, RemoveAddress: device.RemoveAddress, LocalSubnets: localSubnets,
		Overlap: device.Overlap, IPv6Enabled: device.IPv6Enabled, RaiseNeighbourLimits: wiring.RaiseNeighbourLimits,
		ReadHostRouting: device.ReadHostRouting, WatchHostRouting: device.WatchHostRouting,
		RemovePair: device.RemovePair, ResetBridge: wiring.Reset, ResetEncryption: wiring.ResetEncryption,

		Containers: device.Containers, ResolveNetNS: namespace.Resolve, NetNSID: namespace.ID, NetNSGone: namespace.Gone,
		Ports: device.Ports, PortOf: device.PortOf, ContainerAddresses6: device.ContainerAddresses6,
		RemoveContainerAddress: device.RemoveContainerAddress, ReplaceGateway: device.ReplaceGateway, SetContainerMTU: device.SetContainerMTU,
	}
}

func openHost(c hostnet.Config) (Host, error) {
	h, err := hostnet.Open(c)
	if err != nil {
		return nil, err
	}
	return h, nil
}

type key struct{}

// NewContext returns a context that makes node.Join use m.
func NewContext(ctx context.Context, m *Machine) context.Context {
	return context.WithValue(ctx, key{}, m)
}

// FromContext returns the machine in ctx, or else the real machine.
func FromContext(ctx context.Context) (*Machine, error) {
	if m, ok := ctx.Value(key{}).(*Machine); ok {
		return m, nil
	}
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("run a node on %s: %w", runtime.GOOS, errors.ErrUnsupported)
	}
	return Real(), nil
}
