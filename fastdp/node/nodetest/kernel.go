package nodetest

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/kernel/device"
)

// hostNetNS is where the fake keeps the host's own interfaces in named networks.
const hostNetNS = "host"

// kernel is the state of a simulated host that outlives its node.
type kernel struct {
	changed    chan struct{} // wakes the repairs of the running node
	lanChanged chan struct{} // wakes WatchSubnets

	mu         sync.Mutex
	fake       *hostnettest.Fake
	namespaces map[string]*netNS // by path
	boots      int
	created    uint64                    // the number of namespaces since the last boot
	noCookies  bool                      // like Linux before 5.14
	bridge     device.Link               // zero before the first run
	exposed    []netip.Prefix            // the bridge's addresses
	restricted hostnet.Restrictions      // of the firewall
	sealed     map[string]bool           // the ports that have access rules
	suspended  map[string]bool           // by port
	gateways   []netip.Prefix            // the shared gateways
	guests     map[string]chan struct{}  // by port; closed when the guest runs
	lastReview func(gate.Flow) gate.Fate // of the open connections; nil before the first review
	exits      []string                  // the interfaces that other programs have added to every namespace
	lan        lan
	onLink     []netip.Prefix      // the destinations of the routes without a gateway
	running    bool                // a node has opened the bridge
	observer   func(device string) // of that node; may be nil
}

func newKernel() *kernel {
	k := &kernel{changed: make(chan struct{}, 1), lanChanged: make(chan struct{}, 1)}
	k.reboot()
	return k
}

func (k *kernel) reboot() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.fake, k.bridge, k.exposed, k.restricted = new(hostnettest.Fake), device.Link{}, nil, hostnet.Restrictions{}
	k.namespaces, k.boots, k.created = map[string]*netNS{}, k.boots+1, 0
	k.sealed = map[string]bool{}
	k.suspended = map[string]bool{}
	k.gateways = nil
	k.guests = map[string]chan struct{}{}
	k.fake.AddNetNS(hostNetNS)
}

// deviceChanged notifies the running node of a change of a device, or of all devices if the name is empty.
func (k *kernel) deviceChanged(name string) {
	k.mu.Lock()
	observer := k.observer
	k.mu.Unlock()
	if observer != nil {
		observer(name)
	}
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
	own := slices.Concat(k.exposed, k.gateways)
	for _, a := range k.fake.Attachments(hostNetNS) {
		own = append(own, a.Addresses...)
	}
	return k.running && slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == addr })
}

func without(list []netip.Prefix, addr netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return p == addr })
}

func ofFamily(list []netip.Prefix, v6 bool) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return p.Addr().Is6() != v6 })
}

func (k *kernel) Lock(bridge string) (io.Closer, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.running {
		return nil, fmt.Errorf("bridge %s is %w by another node", bridge, hostnet.ErrInUse)
	}
	return io.NopCloser(nil), nil
}

func (k *kernel) ReadLinks() (wiring.Links, error) {
	ports := k.ports()
	k.mu.Lock()
	defer k.mu.Unlock()
	links := wiring.Links{ByName: map[string]device.Link{k.bridge.Name: k.bridge}, ByIndex: map[int]device.Link{}}
	for _, a := range ports {
		link := device.Link{Name: a.Port, Kind: "veth", MTU: k.bridge.MTU, Up: true}
		if a.NetNS == hostNetNS {
			links.ByName[a.Interface] = link
		} else if a.TAP {
			link.Kind = "tuntap"
			link.Alias = fmt.Sprintf("%s %s %s %s", device.AliasPrefix, k.bridge.Name, a.Port, a.MAC) // see device.Link.Guest
		}
		links.ByName[a.Port] = link
		links.ByIndex[len(links.ByIndex)+1] = link
	}
	return links, nil
}

func (k *kernel) Lookup(name string) (device.Link, error) {
	links, _ := k.ReadLinks()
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

func (k *kernel) RemoveAddress(_ string, addr netip.Prefix) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.exposed = without(k.exposed, addr)
	return nil
}

func (k *kernel) RemovePair(port string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	_ = k.fake.Detach(context.Background(), port) // it fails only for a name that no port can have
	return nil
}

func (k *kernel) ResetBridge(string, wiring.Links, wiring.Wiring, func(wiring.Wiring) error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.bridge, k.exposed = device.Link{}, nil
	return nil
}

func (k *kernel) Addresses(name string) ([]netip.Prefix, error)  { return k.addresses(name, false), nil }
func (k *kernel) Addresses6(name string) ([]netip.Prefix, error) { return k.addresses(name, true), nil }

func (*kernel) ResetEncryption(...uint16) error                 { return nil }
func (*kernel) Overlap(netip.Prefix, ...string) (string, error) { return "", nil }
func (*kernel) LocalRanges() ([]netip.Prefix, error)            { return nil, nil }
func (*kernel) IPv6Enabled() bool                               { return true }
func (*kernel) RaiseNeighbourLimits(netip.Prefix, *slog.Logger) {}

// IsLocal reports whether the host has an address on its LAN, on the bridge, in a named network or as a shared gateway.
func (k *kernel) IsLocal(addr netip.Addr) bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	own := slices.Concat(k.exposed, k.gateways, []netip.Prefix{k.lan.own})
	for _, iface := range k.fake.Attachments(hostNetNS) {
		own = append(own, iface.Addresses...)
	}
	return slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == addr })
}

// AddressedDevices returns the host's device on its LAN, if it has one.
func (k *kernel) AddressedDevices() ([]machine.AddressedDevice, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.lan.own.IsValid() {
		return nil, nil
	}
	return []machine.AddressedDevice{{Name: "lan", Addresses: []netip.Prefix{k.lan.own}}}, nil
}
