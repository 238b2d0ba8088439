package hostnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/portguard"
	"github.com/overweave/overweave/internal/host/wiring"
	"github.com/overweave/overweave/internal/link/netmac"
)

// Network returns [Attachment.Network] for a port, also if a previous run attached it.
func (h *Host) Network(port string) netip.Prefix {
	h.isolation.mu.Lock()
	defer h.isolation.mu.Unlock()
	return h.isolation.want.Members[port]
}

// ExposeNetwork makes the host itself a member of the named network with an IPv4 subnet. It gives the
// host an interface with the addresses, which members can use as their gateway. The host masquerades
// their connections to the outside, and routes nothing else into the network except to published
// ports. It does not turn on IP forwarding.
//
// ExposeNetwork is idempotent, and repairs the interface. It returns the names of the bridge port and of
// the interface; pass the port to [Host.Detach] to leave the network. Until then the host stays a member,
// also across restarts.
func (h *Host) ExposeNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error) {
	if !network.IsValid() {
		return "", "", errors.New("hostnet: ExposeNetwork requires a subnet")
	}
	port, iface = portguard.HostNames(network)
	a := Attachment{Port: port, Interface: iface, Addresses: addrs, Network: network, Router: true}
	err = h.connect(ctx, a, func(to device.Attachment) error {
		exists, err := device.Exists(port)
		if err == nil && !exists {
			_, err = device.Prepare(to)
		}
		if err == nil {
			_, err = device.Configure(device.Settings{Name: iface, MTU: to.MTU})
		}
		for _, addr := range addrs {
			if err == nil {
				_, err = device.AddAddress(iface, addr)
			}
		}
		if err != nil && !exists {
			err = errors.Join(err, device.RemovePair(port))
		}
		return err
	})
	h.firewall.Check()
	return port, iface, err
}

// exposedNetworks reconstructs the attachments that ExposeNetwork made in previous runs from the host's
// interfaces. Without them, Open would remove the rules that keep the host from routing between networks.
func exposedNetworks(links wiring.Links, ports []string) (list []Attachment) {
	for _, port := range ports {
		l := links.ByName[port]
		iface := links.ByIndex[l.Peer].Name
		if l.PeerNetNS >= 0 || !strings.HasPrefix(iface, portguard.HostPrefix) {
			continue
		}
		addrs, _ := device.Addresses(iface) // the next ExposeNetwork restores missing addresses
		addrs6, _ := device.Addresses6(iface)
		a := Attachment{Port: port, Router: true, Addresses: slices.Concat(addrs, addrs6)}
		for _, addr := range addrs {
			if name, _ := portguard.HostNames(addr); name == port {
				a.Network = addr.Masked()
			}
		}
		list = append(list, a)
	}
	return list
}

// isolation keeps the rules of [Config.Networks] in the kernel. It is safe for concurrent use.
type isolation struct {
	// constant after open
	kernel       *portguard.Isolator // nil if off
	off          error               // why kernel is nil
	dockerBridge string

	mu    sync.Mutex
	want  portguard.Networks
	stale bool // the kernel has missed a change

	outsiders map[string][]netip.Prefix // addresses of the ports that were attached without a network
}

// open replaces the rules of a previous run. ports are the names of the adopted ports.
func (i *isolation) open(c Config, mode wiring.Mode, ports []string) error {
	kernel := portguard.NewIsolator(c.Bridge, 0)
	i.dockerBridge, i.outsiders = c.DockerBridge, map[string][]netip.Prefix{}
	i.want = portguard.Networks{Range: c.Networks, Members: map[string]netip.Prefix{}, Hosts: map[string][]netip.Prefix{}}
	if !c.Networks.IsValid() {
		i.off = fmt.Errorf("hostnet.Config.Networks is not set: %w", errors.ErrUnsupported)
		if err := kernel.Remove(); err != nil {
			c.Log.Warn("cannot remove the network rules of a previous run", "err", err)
		}
		return nil
	}
	previous, _ := kernel.Members() // there may be no rules
	for _, port := range ports {
		if subnet, ok := previous[port]; ok {
			i.want.Members[port] = subnet
		}
	}
	for _, a := range c.Attached {
		if a.Network.IsValid() {
			i.record(a)
		}
	}
	err := fmt.Errorf("mode %s bypasses netfilter: %w", ModeFastdp, errors.ErrUnsupported)
	if mode != wiring.ModeDirect {
		i.kernel = kernel
		err = i.apply()
	}
	if err == nil {
		return nil
	}
	for port := range i.want.Members {
		if exists, _ := device.Exists(port); exists {
			return fmt.Errorf("isolate the attached members of named networks: %w", err)
		}
	}
	// Most hosts have no members, so missing support must not keep them from starting.
	i.kernel, i.off = nil, err
	clear(i.want.Members)
	return nil
}

// record adds a member to the wanted state. The caller must hold mu.
func (i *isolation) record(a Attachment) {
	i.want.Members[a.Port] = a.Network
	if port, _ := portguard.HostNames(a.Network); port == a.Port && len(a.Addresses) > 0 {
		i.want.Hosts[port] = slices.SortedFunc(slices.Values(a.Addresses), netip.Prefix.Compare) // IPv4 first
	}
}

// admit puts a port into its network before its veth pair is created, so that no frame slips through.
// It sets a.MAC. undo reverses the change.
func (i *isolation) admit(a *Attachment) (undo func(), err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	before := i.want.Members[a.Port]
	if a.Network.IsValid() && i.off != nil {
		return nil, fmt.Errorf("attach %s to network %s: this host cannot isolate networks: %w", a.Port, a.Network, i.off)
	}
	if a.MAC, err = netmac.Choose(i.want.Range, a.Network, a.Addresses, a.MAC); err != nil {
		return nil, fmt.Errorf("attach %s: %w", a.Port, err)
	}
	if !before.IsValid() && !a.Network.IsValid() {
		return func() {}, nil
	}
	exists, err := device.Exists(a.Port)
	if exists && !before.IsValid() {
		// If the rules were flushed while no Host was running, only the MAC address shows the membership.
		if mac, _ := device.PeerMAC(a.Port); a.Network.Contains(netmac.Addr(mac)) {
			before = a.Network
		}
	}
	if err == nil && exists && before != a.Network {
		err = fmt.Errorf("%w to another network, via port %s", ErrAttached, a.Port)
	}
	if err != nil {
		return nil, err
	}
	if delete(i.want.Members, a.Port); a.Network.IsValid() {
		i.record(*a)
	}
	if err := i.apply(); err != nil {
		if !exists {
			i.forget(a.Port)
		}
		return nil, fmt.Errorf("isolate port %s: %w", a.Port, err)
	}
	return func() {
		if !exists {
			i.release(a.Port)
		}
	}, nil
}

// noteAttached records the addresses of a new attachment for problems.
func (i *isolation) noteAttached(a Attachment) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if delete(i.outsiders, a.Port); !a.Network.IsValid() && i.kernel != nil {
		i.outsiders[a.Port] = slices.Clone(a.Addresses)
	}
}

// problems describes the ports that have an address in a named network without being members. The Host
// knows only the networks that have a member here.
func (i *isolation) problems() (list []string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, subnet := range slices.Compact(slices.SortedFunc(maps.Values(i.want.Members), netip.Prefix.Compare)) {
		for port, addrs := range i.outsiders {
			if slices.ContainsFunc(addrs, func(p netip.Prefix) bool { return subnet.Contains(p.Addr()) }) {
				list = append(list, fmt.Sprintf("port %s has an address in network %s, but is not isolated in that network; set Attachment.Network", port, subnet))
			}
		}
	}
	slices.Sort(list)
	return list
}

// release takes a port whose veth pair is gone out of its network.
func (i *isolation) release(port string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	delete(i.outsiders, port)
	if _, ok := i.want.Members[port]; ok {
		i.forget(port)
	}
}

// forget is release for a caller that holds mu.
func (i *isolation) forget(port string) {
	delete(i.want.Members, port)
	delete(i.want.Hosts, port)
	_ = i.apply() // repair retries
}

func (i *isolation) apply() error {
	i.want.DockerBridge = i.findDocker()
	err := i.kernel.Apply(i.want)
	i.stale = err != nil
	return err
}

// findDocker returns the name of Docker's bridge if it exists and matters.
func (i *isolation) findDocker() string {
	if len(i.want.Members) == 0 {
		return ""
	}
	if exists, err := device.Exists(i.dockerBridge); !exists && err == nil {
		return ""
	}
	return i.dockerBridge
}

// hostInterfaces returns the sorted names of the host's interfaces in named networks.
func (i *isolation) hostInterfaces() (names []string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for port := range i.want.Hosts {
		_, iface := portguard.HostNames(i.want.Members[port])
		names = append(names, iface)
	}
	slices.Sort(names)
	return names
}

// repair restores the rules if another program has changed them.
func (i *isolation) repair(context.Context) (device.Changes, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.stale && i.kernel.Check() == nil {
		if i.findDocker() != i.want.DockerBridge {
			return nil, i.apply()
		}
		return nil, nil
	}
	if err := i.apply(); err != nil {
		return nil, err
	}
	return device.Changes{"rules restored"}, nil
}

// close removes the rules if they have nothing to protect.
func (i *isolation) close(networksExist func() bool) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.kernel == nil || len(i.want.Members) > 0 || networksExist == nil || networksExist() {
		return nil
	}
	return i.kernel.Remove()
}
