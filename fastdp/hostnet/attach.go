package hostnet

import (
	"cmp"
	"context"
	"net"
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

var (
	// ErrNoNetNS is wrapped by the error of Attach if the network namespace does not exist or is not
	// visible to this process.
	ErrNoNetNS = namespace.ErrNotFound
	// ErrAttached is wrapped by the error of Attach if the container's interface is connected to a
	// different port, or the port to a different interface.
	ErrAttached = device.ErrAttached
)

// Attachment describes the veth pair that connects a container to the overlay, or the TAP device that
// connects a virtual machine.
type Attachment struct {
	// Port is the name of the host's end of the pair, 1 to 15 bytes. It identifies the attachment.
	// [PortName] derives a name from a container ID. Required.
	Port string
	// NetNS is the container's network namespace: a path, a name in /run/netns, or a process ID.
	NetNS string
	// TAP creates a persistent TAP device named Port instead of a veth pair, for Firecracker or QEMU to
	// open. NetNS must be empty.
	//
	// The guest configures its own interface, with the MAC address that Attach returns and with
	// [Status.MTU]. Unless DHCP is set, the Host therefore ignores Interface and the routes, and
	// uses Addresses only for the guards and for Network. The device stays until Detach, even if
	// the guest exits.
	TAP bool
	// Existing, with TAP, takes the TAP device named Port that another program has created, such as Proxmox
	// or Incus. It needs Linux 5.5. MAC is the address that the hypervisor gives the guest, and Owner
	// and Queues are ignored. Attach refuses a device that has IP addresses, or is a port of another bridge.
	//
	// The Host changes the device's alias, MTU and own MAC address, but never deletes the device. If the
	// hypervisor recreates the device, the Host keeps the new device off the bridge until the next Attach.
	// After a restart, list the port in [Config.Attached].
	Existing bool
	// DHCP makes the Host answer the guest's DHCPv4 requests with the first IPv4 address in Addresses, the MTU
	// and Gateway. No other DHCP packets pass the TAP device in either direction, which requires tc filters
	// even with [Config.NoBackstop]. After a restart, list the port in [Config.Attached].
	DHCP bool
	// Owner is the ID of the user who may open the TAP device without CAP_NET_ADMIN. Zero means the user of this
	// process. The owner of an existing device cannot change.
	Owner int
	// Queues is the number of queues with which the hypervisor opens the TAP device, at most 256. Zero means
	// one queue for a new device. An existing device cannot change between one queue and several queues.
	Queues int
	// Interface is the name of the container's end. The default is "ethwe".
	Interface string
	// MAC is the MAC address of a new interface. If it is nil, the kernel picks a random address.
	// The default for a virtual machine is derived from the name in [Config.Peer] and Port.
	MAC net.HardwareAddr
	// Addresses are the interface's addresses, each with the prefix length of its subnet. IPv6
	// addresses skip duplicate address detection, so they are usable when Attach returns.
	Addresses []netip.Prefix
	// Gateway, if valid, becomes the container's IPv4 default route. It may lie outside the subnets.
	Gateway netip.Addr
	// Gateway6 is like Gateway for IPv6.
	Gateway6 netip.Addr
	// FallbackRoute gives the default routes a high metric that is unique to the interface. The container
	// may then have other default routes, which take precedence.
	FallbackRoute bool
	// NoMulticastRoute omits the route that sends 224.0.0.0/4 via the interface.
	NoMulticastRoute bool
	// Hairpin lets the bridge send a frame back through the port on which it arrived. A Kubernetes pod
	// needs this to reach itself via a service address.
	Hairpin bool
	// IngressQdisc says that another program, such as the CNI plugin "bandwidth", may add an ingress qdisc to the port.
	// The port is then protected by tcx programs, which take longer to attach than tc filters. Before Linux 6.6,
	// named networks, DHCP and access rules still use tc filters, and so exclude that qdisc.
	IngressQdisc bool
	// Moved says that the workload brings its addresses from another host. Their conntrack entries then belong to
	// its own connections, and are not deleted.
	Moved bool
	// AllowAddresses are further addresses and subnets from which the container may send, such as a floating address.
	// They are not put on the interface. There may be 32 of them.
	AllowAddresses []netip.Prefix
	// Router exempts the container from the address guard, the RA guard and [Config.SpoofGuard].
	Router bool
	// NoDefaultGuards is for a running container that was attached before [Config.AddressRanges] was set, or by another
	// program. It has no address guard, and has the RA guard only with [Config.RAGuard] or [Config.IPv6].
	NoDefaultGuards bool
	// Network, if valid, makes the container a member of the named network with this IPv4 subnet; see
	// [Config.Networks]. Addresses must include an address in the subnet. The first such address determines
	// the MAC address, so leave MAC nil. The MAC address of another member is replaced, and any other MAC address
	// is refused. The network of an existing interface cannot change.
	//
	// Attach and Prepare refuse a container without Network that has an address in the network of another port,
	// and the first member of a network in which such a container has an address.
	Network netip.Prefix
	// DefaultNetwork says that Network is zero on purpose, which exempts the container from that check. Set it
	// if you take the network from a registry, because a subnet can pass between networks while containers use it.
	DefaultNetwork bool
	// Exposed is only for [Config.Attached]. It says that Port is a result of [Host.ExposeNetwork].
	Exposed bool
	// Protect, if not nil, is called when the port exists, before it joins the bridge and before the interface gets
	// new addresses. Use it to add filters that must see the first frame. An error fails the call. Protect must not
	// call the Host.
	Protect func() error
}

// Validate returns the error with which [Host.Attach] would refuse a on any host. It does not touch the kernel.
func (a Attachment) Validate() error {
	e := a.forEngine()
	return cmp.Or(e.Link.Check(), e.CheckAllowed())
}

// forEngine sorts the fields by the part of the engine that uses them.
func (a Attachment) forEngine() host.Attachment {
	return host.Attachment{
		Link: device.Attachment{
			HostName:         a.Port,
			NetNS:            a.NetNS,
			TAP:              a.TAP,
			Guest:            device.GuestOptions{DHCP: a.DHCP, Owner: a.Owner, Queues: a.Queues, Existing: a.Existing},
			Interface:        cmp.Or(a.Interface, device.DefaultInterface),
			MAC:              a.MAC,
			Addresses:        a.Addresses,
			Gateway:          a.Gateway,
			Gateway6:         a.Gateway6,
			FallbackRoute:    a.FallbackRoute,
			NoMulticastRoute: a.NoMulticastRoute,
			Hairpin:          a.Hairpin,
			Moved:            a.Moved,
		},
		Network:         a.Network,
		DefaultNetwork:  a.DefaultNetwork,
		AllowAddresses:  a.AllowAddresses,
		Router:          a.Router,
		Exposed:         a.Exposed,
		NoDefaultGuards: a.NoDefaultGuards,
		IngressQdisc:    a.IngressQdisc,
		Protect:         a.Protect,
	}
}

// PortName returns a device name for [Attachment.Port] that is derived from a hash of the bridge's
// name and an ID of any length. The result is the same in every release.
func PortName(bridge, id string) string { return wiring.PortName(cmp.Or(bridge, DefaultBridge), id) }

// Attacher is the part of [Host] that manages containers. Accept an Attacher in your own code to test
// it with package hostnettest. Implementations are safe for concurrent use, but calls for the same port
// or the same namespace must not overlap.
type Attacher interface {
	// Attach connects a container and returns its MAC address; see [Host.Attach].
	Attach(ctx context.Context, a Attachment) (net.HardwareAddr, error)
	// Detach removes a container's interface; see [Host.Detach].
	Detach(ctx context.Context, port string) error
	// Ports lists the attached containers that still have their interface; see [Host.Ports].
	Ports() ([]string, error)
}

var _ Attacher = (*Host)(nil)

// Attach creates a veth pair between the bridge and a container, configures the addresses and routes,
// and announces the addresses to their neighbours. It deletes the conntrack entries that previous owners
// of the addresses have left. It returns the MAC address of the container's interface.
// With [Attachment.TAP], it only creates the TAP device, and returns the MAC address for the guest.
//
// Attach is idempotent. If the pair exists, it adds the missing addresses and routes and removes
// nothing. If it fails or ctx is cancelled, it undoes its changes. After Close, the error wraps
// [net.ErrClosed].
func (h *Host) Attach(ctx context.Context, a Attachment) (mac net.HardwareAddr, err error) {
	return h.engine().Attach(ctx, a.forEngine())
}

// Prepare is like Attach for a container runtime that configures the interface itself, as Docker does
// for network plugins. It leaves the container's end on the host under the name a.Interface, and
// ignores the namespace and routes. It uses the addresses for the guards, a.Network and conntrack.
// It fails if either end exists.
//
// If the result differs from a.MAC, the port drops the interface's frames while the interface has any other MAC
// address than the result, unless [Config.NoBackstop] is set.
func (h *Host) Prepare(ctx context.Context, a Attachment) (mac net.HardwareAddr, err error) {
	return h.engine().Prepare(ctx, a.forEngine())
}

// Detach removes a TAP device, or a container's veth pair with its addresses and routes. It does
// not need the namespace, and it succeeds if the pair no longer exists. Call it also for containers
// that have exited, so that the Host forgets them.
//
// A device with [Attachment.Existing] is not removed. Detach takes it down and off the bridge, and
// removes its filters and its alias.
func (h *Host) Detach(ctx context.Context, port string) error {
	return h.engine().Detach(ctx, port)
}

// Ports returns the sorted port names of the attached containers, including containers from previous
// runs. A port disappears from the list when its veth pair does, which is shortly after the
// container's namespace is destroyed. While Run runs, Ports is cheap unless a device has changed.
func (h *Host) Ports() ([]string, error) {
	return h.engine().Ports()
}

// ContainerAddresses returns the IPv4 addresses that the containers' interfaces have now, by port
// name. The result includes addresses that a container added by itself, which you should keep your
// allocator from handing out.
//
// The Host rereads only the namespaces for which the kernel has reported a change. Those reports
// require CAP_NET_BROADCAST; without it, the result may be up to a minute old. Before Linux 4.20, the
// error wraps [errors.ErrUnsupported].
func (h *Host) ContainerAddresses() (map[string][]netip.Prefix, error) {
	return h.engine().ContainerAddresses()
}

// TrackAddresses returns a function that is like [Host.ContainerAddresses], but returns only the ports whose
// addresses have changed since its previous successful call. A port that has disappeared has no addresses.
// While Run runs, the cost of a call does not depend on the other ports. The function is valid until Close.
func (h *Host) TrackAddresses() (changes func() (map[string][]netip.Prefix, error)) {
	return h.engine().TrackAddresses()
}
