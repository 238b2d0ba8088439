package nodetest

import (
	"context"
	"net/netip"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

func (k *kernel) Identify(ref string) (namespace.Ref, error) {
	ns, err := k.fake.Namespace(ref)
	return ns.Ref, err
}

func (k *kernel) Inode(path string) uint64 {
	ns, _ := k.Identify(path)
	return ns.Identity.Inode
}

func (k *kernel) Search(id namespace.Identity) string {
	ns, _ := k.fake.Search(id)
	return ns.Path
}

func (k *kernel) Containers(_ string, skip func(string) bool) (list []device.Container, err error) {
	for _, port := range k.fake.Devices("") {
		if port.PeerNetNS < 0 || skip(port.Name) {
			continue
		}
		if a, attached := k.fake.Attachment(port.Name); attached {
			list = append(list, device.Container{
				NetNS: a.NetNS, Interface: a.Interface, Port: a.Port, MAC: a.MAC.String(), MTU: k.interfaceMTU(a),
				Addresses: ofFamily(a.Addresses, false), Addresses6: ofFamily(a.Addresses, true),
			})
		}
	}
	return list, nil
}

func (k *kernel) interfaceMTU(a hostnet.Attachment) int {
	for _, d := range k.fake.Devices(a.NetNS) {
		if d.Name == a.Interface {
			return d.MTU
		}
	}
	return 0
}

func (k *kernel) Ports(ns namespace.Ref) (ports []string, err error) {
	for _, a := range k.fake.Attachments(ns.Path) {
		ports = append(ports, a.Port)
	}
	return ports, nil
}

func (k *kernel) PortOf(ns namespace.Ref, iface, _ string) (string, error) {
	for _, a := range k.fake.Attachments(ns.Path) {
		if a.Interface == iface {
			return a.Port, nil
		}
	}
	return "", nil
}

func (k *kernel) ContainerAddresses6(_, port string) ([]netip.Prefix, error) {
	a, _ := k.fake.Attachment(port)
	return ofFamily(a.Addresses, true), nil
}

func (k *kernel) SetContainerMTU(_, port string, mtu int) error {
	k.fake.SetWorkloadMTU(port, mtu)
	return nil
}

func (k *kernel) RemoveContainerAddress(_, port string, addr netip.Prefix) error {
	k.fake.RemoveWorkloadAddress(port, addr)
	return nil
}

func (k *kernel) ReplaceGateway(_, port string, old, next netip.Addr) error {
	k.fake.ReplaceGateway(port, old, next)
	return nil
}

// rules implements machine.Rules. A simulated workload has no subnet routes and cannot change its rules, so there are no
// conflicts, and there is nothing to restore.
type rules struct{ kernel *kernel }

func (r rules) Update(id namespace.Identity, clients []nsrules.Client) {
	ns, found := r.kernel.fake.Search(id)
	if !found {
		return
	}

	r.kernel.mu.Lock()
	defer r.kernel.mu.Unlock()

	var wanted nsrules.Services
	for _, c := range clients {
		if c.KeepServices {
			c.Services = r.kernel.services[ns.Serial]
		}
		if c.Namespace.Path == ns.Path {
			wanted = wanted.Union(c.Services)
		}
	}

	delete(r.kernel.services, ns.Serial)
	if wanted.Len() > 0 {
		r.kernel.services[ns.Serial] = wanted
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
