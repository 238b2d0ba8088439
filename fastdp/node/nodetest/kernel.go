package nodetest

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/balancer"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/wiring"
)

// hostNetNS is where the fake keeps the host's own interfaces in named networks.
const hostNetNS = "host"

// kernel is the state of a simulated host that outlives its node.
type kernel struct {
	changed chan struct{} // wakes the repairs of the running node

	mu         sync.Mutex
	fake       *hostnettest.Fake
	namespaces map[string]bool                        // by path
	services   map[string]map[netip.Addr][]netip.Addr // by the path of the namespace
	bridge     device.Link                            // zero before the first run
	exposed    []netip.Prefix                         // the bridge's addresses
	running    bool                                   // a node has opened the bridge
}

func newKernel() *kernel {
	k := &kernel{changed: make(chan struct{}, 1)}
	k.reboot()
	return k
}

func (k *kernel) reboot() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.fake, k.bridge, k.exposed = new(hostnettest.Fake), device.Link{}, nil
	k.namespaces, k.services = map[string]bool{}, map[string]map[netip.Addr][]netip.Addr{}
	k.fake.AddNetNS(hostNetNS)
}

func (k *kernel) addNetNS(path string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.namespaces[path] = true
	k.fake.AddNetNS(path)
}

func (k *kernel) removeNetNS(path string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.namespaces, path)
	delete(k.services, path)
	k.fake.RemoveNetNS(path)
	chans.Wake(k.changed)
}

func (k *kernel) attachments(netns string) []hostnet.Attachment {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.fake.Attachments(netns)
}

// ports returns all interfaces by port name.
func (k *kernel) ports() map[string]hostnet.Attachment {
	k.mu.Lock()
	defer k.mu.Unlock()
	ports := map[string]hostnet.Attachment{}
	for _, netns := range append(slices.Collect(maps.Keys(k.namespaces)), "", hostNetNS) {
		for _, a := range k.fake.Attachments(netns) {
			ports[a.Port] = a
		}
	}
	return ports
}

// edit changes an interface in place, as a program in its namespace could.
func (k *kernel) edit(port string, change func(*hostnet.Attachment)) error {
	a, exists := k.ports()[port]
	if !exists {
		return nil
	}
	change(&a)
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := k.fake.Detach(context.Background(), port); err != nil {
		return err
	}
	_, err := k.fake.Attach(context.Background(), a)
	return err
}

// serves reports whether a node is running and the host has an address.
func (k *kernel) serves(addr netip.Addr) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	own := slices.Clone(k.exposed)
	for _, a := range k.fake.Attachments(hostNetNS) {
		own = append(own, a.Addresses...)
	}
	return k.running && slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == addr })
}

// machine returns the view of the kernel for one run of a node.
func (k *kernel) machine() *machine.Machine {
	return &machine.Machine{
		OpenHost: k.openBridge, Balancer: k,

		Lock: k.lock, Lookup: k.lookup, ReadLinks: k.readLinks, RemoveAddress: k.removeAddress,
		BridgeAddr:           func(name string) net.HardwareAddr { link, _ := k.lookup(name); return link.MAC },
		Addresses:            func(name string) ([]netip.Prefix, error) { return k.addresses(name, false), nil },
		Addresses6:           func(name string) ([]netip.Prefix, error) { return k.addresses(name, true), nil },
		LocalSubnets:         func() ([]netip.Prefix, error) { return nil, nil },
		Overlap:              func(netip.Prefix, ...string) (string, error) { return "", nil },
		ReadHostRouting:      hostRouting,
		WatchHostRouting:     func(context.Context, func()) error { return nil },
		IPv6Enabled:          func() bool { return true },
		RaiseNeighbourLimits: func(netip.Prefix, *slog.Logger) {},
		RemovePair:           k.removePair, ResetBridge: k.resetBridge, ResetEncryption: func(...uint16) error { return nil },

		Containers: k.containers, ResolveNetNS: k.resolveNetNS, NetNSID: k.resolveNetNS, Ports: k.portsIn, PortOf: k.portOf,
		NetNSGone:           func(path string) bool { _, err := k.resolveNetNS(path); return err != nil },
		ContainerAddresses6: func(_, port string) ([]netip.Prefix, error) { return ofFamily(k.ports()[port].Addresses, true), nil },
		SetContainerMTU:     func(string, string, int) error { return nil },
		RemoveContainerAddress: func(_, port string, addr netip.Prefix) error {
			return k.edit(port, func(a *hostnet.Attachment) { a.Addresses = without(a.Addresses, addr) })
		},
		ReplaceGateway: func(_, port string, _, next netip.Addr) error {
			return k.edit(port, func(a *hostnet.Attachment) {
				if next.Is4() {
					a.Gateway = next
				} else {
					a.Gateway6 = next
				}
			})
		},
	}
}

func without(list []netip.Prefix, addr netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return p == addr })
}

func ofFamily(list []netip.Prefix, v6 bool) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return p.Addr().Is6() != v6 })
}

func (k *kernel) lock(bridge string) (io.Closer, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.running {
		return nil, fmt.Errorf("bridge %s is %w by another node", bridge, hostnet.ErrInUse)
	}
	return io.NopCloser(nil), nil
}

func (k *kernel) readLinks() (wiring.Links, error) {
	ports := k.ports()
	k.mu.Lock()
	defer k.mu.Unlock()
	links := wiring.Links{ByName: map[string]device.Link{k.bridge.Name: k.bridge}}
	for _, a := range ports {
		link := device.Link{Name: a.Port, Kind: "veth", MTU: k.bridge.MTU, Up: true}
		if a.NetNS == hostNetNS {
			links.ByName[a.Interface] = link
		} else if a.TAP {
			link.Kind = "tuntap"
		}
		links.ByName[a.Port] = link
	}
	return links, nil
}

func (k *kernel) lookup(name string) (device.Link, error) {
	links, _ := k.readLinks()
	if link, exists := links.ByName[name]; exists && name != "" {
		return link, nil
	}
	return device.Link{}, fmt.Errorf("%s: %w", name, device.ErrNoDevice)
}

func (k *kernel) addresses(name string, v6 bool) []netip.Prefix {
	k.mu.Lock()
	defer k.mu.Unlock()
	if name == k.bridge.Name {
		return ofFamily(k.exposed, v6)
	}
	for _, a := range k.fake.Attachments(hostNetNS) {
		if a.Interface == name {
			return ofFamily(a.Addresses, v6)
		}
	}
	return nil
}

func (k *kernel) removeAddress(_ string, addr netip.Prefix) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.exposed = without(k.exposed, addr)
	return nil
}

func (k *kernel) removePair(port string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	_ = k.fake.Detach(context.Background(), port) // it fails only for a name that no port can have
	return nil
}

func (k *kernel) resetBridge(string, wiring.Links, wiring.Wiring, func(wiring.Wiring) error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.bridge, k.exposed = device.Link{}, nil
	return nil
}

func (k *kernel) containers(string) (list []device.Container, err error) {
	links, _ := k.readLinks()
	ports := k.ports()
	for _, port := range slices.Sorted(maps.Keys(ports)) {
		if a := ports[port]; !a.TAP && a.NetNS != hostNetNS {
			list = append(list, device.Container{
				NetNS: a.NetNS, Interface: a.Interface, Port: port, MAC: a.MAC.String(), MTU: links.ByName[port].MTU,
				Addresses: ofFamily(a.Addresses, false), Addresses6: ofFamily(a.Addresses, true),
			})
		}
	}
	return list, nil
}

func (k *kernel) resolveNetNS(ref string) (string, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if path := netNSPath(ref); k.namespaces[path] {
		return path, nil
	}
	return "", fmt.Errorf("%q: %w", ref, hostnet.ErrNoNetNS)
}

func (k *kernel) portsIn(netns string) (ports []string, err error) {
	if _, err := k.resolveNetNS(netns); err != nil {
		return nil, err
	}
	for _, a := range k.attachments(netns) {
		ports = append(ports, a.Port)
	}
	return ports, nil
}

func (k *kernel) portOf(netns, iface, _ string) (string, error) {
	for _, a := range k.attachments(netns) {
		if a.Interface == iface {
			return a.Port, nil
		}
	}
	return "", nil
}

// Apply implements machine.Balancer.
func (k *kernel) Apply(clients []balancer.Client) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	clear(k.services)
	for _, c := range clients {
		if !k.namespaces[c.NetNS] || len(c.Services) == 0 {
			continue
		}
		if k.services[c.NetNS] == nil {
			k.services[c.NetNS] = map[netip.Addr][]netip.Addr{}
		}
		maps.Copy(k.services[c.NetNS], c.Services)
	}
	return nil
}

// hostRouting describes a simulated host, which forwards packets and has default routes.
func hostRouting(...string) (device.HostRouting, error) {
	return device.HostRouting{Forwarding: true, Forwarding6: true, Routes: []device.HostRoute{
		{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Usable: true}, {Prefix: netip.MustParsePrefix("::/0"), Usable: true},
	}}, nil
}

// Err implements machine.Balancer.
func (*kernel) Err(string) error { return nil }

// Conflicts implements machine.Balancer. A simulated workload has no routes of its own.
func (*kernel) Conflicts() map[string][]string { return nil }

// Forget implements machine.Balancer.
func (*kernel) Forget(string) {}

// Run implements machine.Balancer. A simulated workload cannot change its rules, so there is nothing to restore.
func (*kernel) Run(ctx context.Context) error {
	<-ctx.Done()
	return nil
}
