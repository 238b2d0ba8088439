package nodetest

import (
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/kernel/device"
)

// kernel is the state of a simulated host that outlives its node. The fake machine has the namespaces and
// devices, and the other fields have the state that only a node needs.
type kernel struct {
	fake       *fakehost.Machine
	lanChanged chan struct{} // wakes WatchSubnets

	mu         sync.Mutex
	services   map[uint64]nsrules.Services // by the serial number of the namespace
	restricted hostnet.Restrictions        // of the firewall
	sealed     map[string]bool             // the ports that have access rules
	gateways   []netip.Addr                // the shared gateways
	guests     map[string]chan struct{}    // by port; closed when the guest runs
	lastReview func(gate.Flow) gate.Fate   // of the open connections; nil before the first review
	exits      []string                    // the interfaces that other programs have added to every namespace
	lan        lan
	onLink     []netip.Prefix // the destinations of the routes without a gateway
}

func newKernel() *kernel {
	k := &kernel{fake: fakehost.New(fakehost.Config{AssumeTAPs: true}), lanChanged: make(chan struct{}, 1)}
	k.clearRules()
	return k
}

func (k *kernel) reboot() {
	k.fake.Reboot()
	k.clearRules()
}

func (k *kernel) clearRules() {
	k.mu.Lock()
	defer k.mu.Unlock()

	k.services = map[uint64]nsrules.Services{}
	k.restricted = hostnet.Restrictions{}
	k.sealed = map[string]bool{}
	k.gateways = nil
	k.guests = map[string]chan struct{}{}
}

func (k *kernel) isSuspended(port string) bool {
	d, err := k.fake.Device(port)
	return err == nil && !d.Up
}

// serves reports whether a node is running and the host has an address on the overlay.
func (k *kernel) serves(addr netip.Addr) bool { return k.fake.HasOpenHost() && k.isOnOverlay(addr) }

// isOnOverlay reports whether the host has an address on the bridge, in a named network or as a shared gateway.
func (k *kernel) isOnOverlay(addr netip.Addr) bool {
	k.mu.Lock()
	shared := slices.Contains(k.gateways, addr)
	k.mu.Unlock()

	return shared || k.fake.HasAddress(addr)
}

func ofFamily(list []netip.Prefix, v6 bool) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return p.Addr().Is6() != v6 })
}

func (k *kernel) Lock(bridge string) (io.Closer, error) { return k.fake.Lock(bridge) }
func (k *kernel) RemovePair(port string) error          { return k.fake.RemovePort(port) }

func (k *kernel) ReadLinks() (wiring.Links, error) {
	links := wiring.Links{ByName: map[string]device.Link{}, ByIndex: map[int]device.Link{}}
	for _, d := range k.fake.Devices("") {
		links.ByName[d.Name] = d.Link
		links.ByIndex[d.Index] = d.Link
	}
	return links, nil
}

func (k *kernel) Lookup(name string) (device.Link, error) {
	d, err := k.fake.Device(name)
	return d.Link, err
}

func (k *kernel) addresses(name string, v6 bool) []netip.Prefix {
	d, _ := k.fake.Device(name) // a missing device has no addresses
	return ofFamily(d.Addresses, v6)
}

func (k *kernel) RemoveAddress(name string, addr netip.Prefix) error {
	k.fake.RemoveAddress(name, addr)
	return nil
}

func (k *kernel) ResetBridge(name string, _ wiring.Links, _ wiring.Wiring, _ func(wiring.Wiring) error) error {
	return k.fake.RemoveBridge(name)
}

func (k *kernel) Addresses(name string) ([]netip.Prefix, error)  { return k.addresses(name, false), nil }
func (k *kernel) Addresses6(name string) ([]netip.Prefix, error) { return k.addresses(name, true), nil }

func (*kernel) ResetEncryption(...uint16) error                 { return nil } // ResetBridge has done so
func (*kernel) Overlap(netip.Prefix, ...string) (string, error) { return "", nil }
func (*kernel) LocalRanges() ([]netip.Prefix, error)            { return nil, nil }
func (*kernel) IPv6Enabled() bool                               { return true }
func (*kernel) RaiseNeighbourLimits(netip.Prefix, *slog.Logger) {}

// IsLocal reports whether the host has an address on its LAN or on the overlay.
func (k *kernel) IsLocal(addr netip.Addr) bool {
	k.mu.Lock()
	onLAN := k.lan.own.Addr() == addr
	k.mu.Unlock()

	return onLAN || k.isOnOverlay(addr)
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
