package machine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

// Real returns the machine on which the process runs.
func Real() *Machine {
	links := new(wiring.LinkCache)
	return &Machine{
		Root:       "/",
		Entropy:    rand.Text(),
		Kernel:     linux{links},
		Rules:      &nsrules.Engine{TakeTurns: true},
		NoNFTables: prereq.MissingNFTables(),
		links:      links,
	}
}

// linux is the running kernel.
type linux struct{ links *wiring.LinkCache }

// CacheLinks makes ReadLinks cheap until stop is called, and keeps its results current. Many steps of a node's
// start read all devices, which takes the kernel 10 ms on a host with 500 workloads.
func (m *Machine) CacheLinks(log *slog.Logger) (stop func()) {
	if m.links == nil {
		return func() {}
	}
	m.links.Start(log)
	return m.links.Stop
}

func (linux) Lock(bridge string) (io.Closer, error) { return wiring.Lock(bridge) }
func (linux) ResetEncryption(tunnelPorts ...uint16) error {
	return wiring.ResetEncryption(tunnelPorts...)
}

func (linux) OpenHost(c hostnet.Config) (Host, error) {
	h, err := hostnet.Open(c)
	if err != nil {
		return nil, err
	}

	engine := (*host.Host)(h)
	engine.DisownAddresses()
	return linuxHost{h, engine}, nil
}

// linuxHost implements Host for the running kernel. Both fields point to the same host.
type linuxHost struct {
	*hostnet.Host
	engine *host.Host
}

func (h linuxHost) OpenAccess(c gate.SourceConfig) Access { return h.engine.Gate().AddSource(c) }
func (h linuxHost) DHCP() *dhcp.Server                    { return h.engine.DHCP() }
func (h linuxHost) RevertOnClose()                        { h.engine.Bridge().RevertOnClose() }
func (h linuxHost) Public() *hostnet.Host                 { return h.Host }

func (h linuxHost) FirewallTrouble() []firewall.Trouble { return h.engine.Firewall().Status().Trouble }

func (h linuxHost) CheckExisting(port string) error { return h.engine.CheckExisting(port) }
func (h linuxHost) Release(ctx context.Context, port string) error {
	return h.engine.Release(ctx, port)
}

func (linux) ResetBridge(bridge string, links wiring.Links, w wiring.Wiring, save func(wiring.Wiring) error) error {
	return wiring.Reset(bridge, links, w, save)
}

func (linux) Lookup(name string) (device.Link, error)        { return device.Lookup(name) }
func (k linux) ReadLinks() (wiring.Links, error)             { return k.links.All() }
func (linux) Addresses(name string) ([]netip.Prefix, error)  { return device.Addresses(name) }
func (linux) Addresses6(name string) ([]netip.Prefix, error) { return device.Addresses6(name) }
func (linux) RemoveAddress(name string, addr netip.Prefix) error {
	return device.RemoveAddress(name, addr)
}
func (linux) RemovePair(port string) error {
	return device.RemovePort(port, tchook.NewKeeper("").Clear) // removing programs needs no bridge
}

func (linux) Held(port string) bool { return device.Held(port) }

func (linux) IPv6Enabled() bool { return device.IPv6Enabled() }

func (linux) Overlap(r netip.Prefix, except ...string) (string, error) {
	return device.Overlap(r, except...)
}

func (linux) ReadHostRouting(except ...string) (device.HostRouting, error) {
	return device.ReadHostRouting(except...)
}

func (linux) WatchSubnets(ctx context.Context, changed func()) error {
	return device.WatchSubnets(ctx, changed)
}

func (linux) WatchHostRouting(ctx context.Context, changed func()) error {
	return device.WatchHostRouting(ctx, changed)
}

func (linux) Neighbours(hop device.NextHop) ([]device.Neighbour, error) {
	return device.Neighbours(hop)
}

func (linux) ProbeNeighbours(hop device.NextHop, addrs []netip.Addr) error {
	return device.ProbeNeighbours(hop, addrs)
}

func (linux) RaiseNeighbourLimits(r netip.Prefix, log *slog.Logger) {
	wiring.RaiseNeighbourLimits(r, log)
}

func (k linux) Containers(bridge string, skip func(string) bool) ([]device.Container, error) {
	links, err := k.ReadLinks()
	ports := slices.DeleteFunc(links.Ports(bridge), func(port device.Link) bool { return skip(port.Name) })
	found := device.ContainersBehind(ports)
	return append(found, device.HiddenContainers(ports, found)...), err
}

func (linux) Inode(path string) uint64            { return namespace.Inode(path) }
func (linux) Search(id namespace.Identity) string { return namespace.Search(id) }

func (linux) Identify(ref string) (namespace.Ref, error) {
	path, err := namespace.Resolve(ref)
	if err != nil {
		return namespace.Ref{}, err
	}
	return namespace.Identify(path)
}

func (linux) Exits(netns string, ports []string) ([]string, error) { return device.Exits(netns, ports) }

func (linux) Ports(ns namespace.Ref) ([]string, error) {
	ports, err := device.Ports(ns.Path)
	if err != nil {
		return nil, err
	}
	return leadingInto(ns, ports)
}

func (linux) PortOf(ns namespace.Ref, iface, bridge string) (string, error) {
	port, err := device.PortOf(ns.Path, iface, bridge)
	if port == "" {
		return "", err
	}
	if ports, failed := leadingInto(ns, []string{port}); len(ports) == 0 {
		return "", errors.Join(fmt.Errorf("%s does not lead to this host: %w", iface, device.ErrWrongKind), failed)
	}
	return port, err
}

// leadingInto returns those ports whose other end is in a namespace. Package device matches the two ends by their
// interface indexes, which a container can choose freely for its own veth pairs.
func leadingInto(ref namespace.Ref, ports []string) ([]string, error) {
	ns, err := ref.Open()
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	return slices.DeleteFunc(ports, func(port string) bool {
		link, err := device.Lookup(port) // the kernel gives the namespace its ID when it first reports the link
		return err != nil || link.PeerNetNS < 0 || link.PeerNetNS != ns.ID()
	}), nil
}

func (linux) ContainerAddresses6(netns, port string) ([]netip.Prefix, error) {
	return device.ContainerAddresses6(netns, port)
}

func (linux) SetContainerMTU(netns, port string, mtu int) error {
	return device.SetContainerMTU(netns, port, mtu)
}

func (linux) RemoveContainerAddress(netns, port string, addr netip.Prefix) error {
	return device.RemoveContainerAddress(netns, port, addr)
}

func (linux) ReplaceGateway(netns, port string, old, next netip.Addr) error {
	if !next.IsValid() {
		return device.RemoveGateway(netns, port, old)
	}
	return device.ReplaceGateway(netns, port, old, next)
}
