package nodetest

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// netNS is a simulated network namespace. Its interfaces are in kernel.fake, under its path.
type netNS struct {
	id       namespace.Identity
	services nsrules.Services
}

// addNetNS creates a namespace. Like Linux, it uses the lowest free inode number and a new cookie.
func (k *kernel) addNetNS(path string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.namespaces[path] != nil {
		return
	}
	used := map[uint64]bool{}
	for _, ns := range k.namespaces {
		used[ns.id.Inode] = true
	}
	id := namespace.Identity{Boot: fmt.Sprint(k.boots), Inode: 1}
	for used[id.Inode] {
		id.Inode++
	}
	k.created++
	if !k.noCookies {
		id.Cookie = k.created
	}
	k.namespaces[path] = &netNS{id: id}
	k.fake.AddNetNS(path)
}

func (k *kernel) removeNetNS(path string) {
	for _, a := range k.attachments(path) {
		defer k.deviceChanged(a.Port)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.namespaces, path)
	k.fake.RemoveNetNS(path)
}

func (k *kernel) Identify(ref string) (namespace.Ref, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if ns := k.namespaces[netNSPath(ref)]; ns != nil {
		return namespace.Ref{Path: netNSPath(ref), Identity: ns.id}, nil
	}
	return namespace.Ref{}, fmt.Errorf("%q: %w", ref, hostnet.ErrNoNetNS)
}

func (k *kernel) Inode(path string) uint64 {
	ns, _ := k.Identify(path)
	return ns.Identity.Inode
}

func (k *kernel) Search(id namespace.Identity) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	for path, ns := range k.namespaces {
		if ns.id == id {
			return path
		}
	}
	return ""
}

func (k *kernel) Containers(_ string, skip func(string) bool) (list []device.Container, err error) {
	links, _ := k.ReadLinks()
	ports := k.ports()
	for _, port := range slices.Sorted(maps.Keys(ports)) {
		if a := ports[port]; !a.TAP && a.NetNS != hostNetNS && !skip(port) {
			list = append(list, device.Container{
				NetNS: a.NetNS, Interface: a.Interface, Port: port, MAC: a.MAC.String(), MTU: links.ByName[port].MTU,
				Addresses: ofFamily(a.Addresses, false), Addresses6: ofFamily(a.Addresses, true),
			})
		}
	}
	return list, nil
}

func (k *kernel) Ports(ns namespace.Ref) (ports []string, err error) {
	for _, a := range k.attachments(ns.Path) {
		ports = append(ports, a.Port)
	}
	return ports, nil
}

func (k *kernel) PortOf(ns namespace.Ref, iface, _ string) (string, error) {
	for _, a := range k.attachments(ns.Path) {
		if a.Interface == iface {
			return a.Port, nil
		}
	}
	return "", nil
}

func (k *kernel) ContainerAddresses6(_, port string) ([]netip.Prefix, error) {
	return ofFamily(k.ports()[port].Addresses, true), nil
}

func (*kernel) SetContainerMTU(string, string, int) error { return nil }

func (k *kernel) RemoveContainerAddress(_, port string, addr netip.Prefix) error {
	return k.edit(port, func(a *hostnet.Attachment) { a.Addresses = without(a.Addresses, addr) })
}

func (k *kernel) ReplaceGateway(_, port string, old, next netip.Addr) error {
	return k.edit(port, func(a *hostnet.Attachment) {
		switch old {
		case a.Gateway:
			a.Gateway = next
		case a.Gateway6:
			a.Gateway6 = next
		}
	})
}

// rules implements machine.Rules. A simulated workload has no routes and cannot change its rules, so there are no
// conflicts, and there is nothing to restore.
type rules struct{ kernel *kernel }

func (r rules) Update(id namespace.Identity, clients []nsrules.Client) {
	r.kernel.mu.Lock()
	defer r.kernel.mu.Unlock()
	for path, ns := range r.kernel.namespaces {
		if ns.id != id {
			continue
		}
		wanted := nsrules.Services{}
		for _, c := range clients {
			if c.KeepServices {
				c.Services = ns.services
			}
			if c.Namespace.Path == path {
				maps.Copy(wanted, c.Services)
			}
		}
		ns.services = wanted
		if len(wanted) == 0 {
			ns.services = nil
		}
	}
}

func (rules) Forget(namespace.Identity)                      {}
func (rules) Revert(namespace.Identity)                      {}
func (rules) Wait(context.Context, namespace.Identity) error { return nil }
func (rules) Status() []nsrules.Status                       { return nil }
func (rules) Settle(...namespace.Identity)                   {}
func (rules) Close() error                                   { return nil }

func (rules) Run(ctx context.Context) error {
	<-ctx.Done()
	return nil
}
