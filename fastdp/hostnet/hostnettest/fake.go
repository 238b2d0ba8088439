// Package hostnettest helps to test programs that use package hostnet.
//
// [Fake] is a [hostnet.Attacher] that keeps its namespaces in memory, so tests need neither root nor
// Linux. [TestAttacher] is the conformance suite that both Fake and [hostnet.Host] pass.
package hostnettest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// Fake is an in-memory [hostnet.Attacher]. It carries no frames. The zero value is a host without
// namespaces. A Fake assumes that the device of [hostnet.Attachment.Existing] exists. It is safe for concurrent use.
type Fake struct {
	// Networks is like [hostnet.Config.Networks], except that the zero value lets members use any IPv4
	// subnet. Set it before the first call.
	Networks netip.Prefix

	mu         sync.Mutex
	namespaces map[string]bool
	ports      map[string]hostnet.Attachment
	created    uint32 // number of interfaces so far, for MAC addresses
}

var _ hostnet.Attacher = (*Fake)(nil)

// AddNetNS creates a namespace. Use the name as [hostnet.Attachment.NetNS].
func (f *Fake) AddNetNS(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.namespaces == nil {
		f.namespaces = map[string]bool{}
	}
	f.namespaces[name] = true
}

// RemoveNetNS destroys a namespace and its interfaces, as the kernel does when a container exits.
func (f *Fake) RemoveNetNS(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.namespaces, name)
	maps.DeleteFunc(f.ports, func(_ string, a hostnet.Attachment) bool { return a.NetNS == name && !a.TAP })
}

// Attachments returns the interfaces of a namespace, sorted by port name. Each entry combines all
// calls of Attach for its port. If netns is empty, it returns the TAP devices.
func (f *Fake) Attachments(netns string) []hostnet.Attachment {
	f.mu.Lock()
	defer f.mu.Unlock()
	var list []hostnet.Attachment
	for _, port := range slices.Sorted(maps.Keys(f.ports)) {
		if a := f.ports[port]; a.NetNS == netns {
			a.MAC, a.Addresses = slices.Clone(a.MAC), slices.Clone(a.Addresses)
			a.AllowAddresses = slices.Clone(a.AllowAddresses)
			list = append(list, a)
		}
	}
	return list
}

// Attach implements [hostnet.Attacher].
func (f *Fake) Attach(ctx context.Context, a hostnet.Attachment) (net.HardwareAddr, error) {
	a.Interface = cmp.Or(a.Interface, device.DefaultInterface)
	valid := device.Attachment{
		HostName: a.Port, NetNS: a.NetNS, TAP: a.TAP, Interface: a.Interface, MAC: a.MAC,
		Addresses: a.Addresses, Gateway: a.Gateway, Gateway6: a.Gateway6, Guest: guestOptions(a),
	}
	if err := cmp.Or(valid.Check(), ctx.Err()); err != nil {
		return nil, err
	}
	all := f.Networks
	if a.Network.IsValid() && !all.IsValid() {
		all = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	var err error
	if a.MAC, err = netmac.Choose(all, a.Network, a.Addresses, a.MAC); err != nil {
		return nil, fmt.Errorf("attach %s: %w", a.Port, err)
	}
	if a.Protect != nil {
		if err := a.Protect(); err != nil {
			return nil, fmt.Errorf("attach %s: %w", a.Port, err)
		}
		a.Protect = nil // the results of Attachments stay comparable with reflect.DeepEqual
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.check(a); err != nil {
		return nil, fmt.Errorf("attach %s: %w", cmp.Or(a.NetNS, a.Port), err)
	}
	if f.ports == nil {
		f.ports = map[string]hostnet.Attachment{}
	}
	old, exists := f.ports[a.Port]
	switch {
	case exists:
		a.MAC, a.Owner, a.Queues = old.MAC, old.Owner, cmp.Or(a.Queues, old.Queues)
	case a.MAC != nil:
		a.MAC = slices.Clone(a.MAC)
	case a.TAP:
		a.MAC = netmac.Guest(fmt.Sprintf("%p", f), a.Port) // each Fake is a different host
	default:
		f.created++
		a.MAC = net.HardwareAddr{0x02, 0, 0, byte(f.created >> 16), byte(f.created >> 8), byte(f.created)}
	}
	addrs := old.Addresses
	for _, addr := range a.Addresses {
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	a.Addresses, a.Gateway, a.Gateway6 = addrs, cmp.Or(a.Gateway, old.Gateway), cmp.Or(a.Gateway6, old.Gateway6)
	a.AllowAddresses = slices.Clone(a.AllowAddresses)
	f.ports[a.Port] = a
	return slices.Clone(a.MAC), nil
}

// check returns the error with which the kernel would refuse a.
func (f *Fake) check(a hostnet.Attachment) error {
	if old, ok := f.ports[a.Port]; ok && (old.TAP != a.TAP || old.Network != a.Network) {
		return hostnet.ErrAttached
	}
	if old, ok := f.ports[a.Port]; ok && a.TAP {
		return guestOptions(a).CheckChange(guestOptions(old))
	}
	if a.TAP {
		return nil
	}
	if !f.namespaces[a.NetNS] {
		return hostnet.ErrNoNetNS
	}
	if a.Interface == "lo" { // every namespace has a loopback device
		return device.ErrWrongKind
	}
	for _, other := range f.ports {
		samePort, sameInterface := other.Port == a.Port, other.NetNS == a.NetNS && other.Interface == a.Interface
		if samePort != sameInterface {
			return hostnet.ErrAttached
		}
		if !samePort && (a.FallbackRoute || other.FallbackRoute) {
			continue // the routes have different metrics
		}
		routed := other.NetNS == a.NetNS && other.Gateway.IsValid()
		if routed && a.Gateway.IsValid() && (!samePort || other.Gateway != a.Gateway) {
			return device.ErrRouted
		}
		routed = other.NetNS == a.NetNS && other.Gateway6.IsValid()
		if routed && a.Gateway6.IsValid() && (!samePort || other.Gateway6 != a.Gateway6) {
			return device.ErrRouted
		}
	}
	return nil
}

func guestOptions(a hostnet.Attachment) device.GuestOptions {
	return device.GuestOptions{DHCP: a.DHCP, Owner: a.Owner, Queues: a.Queues, Existing: a.Existing}
}

// Detach implements [hostnet.Attacher].
func (f *Fake) Detach(_ context.Context, port string) error {
	if err := device.CheckNames(port); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.ports, port)
	return nil
}

// Ports implements [hostnet.Attacher].
func (f *Fake) Ports() ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Sorted(maps.Keys(f.ports)), nil
}
