package node

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/kernel/device"
)

// A Request asks for an interface on the overlay. Either NetNS or TAP is required.
type Request struct {
	// ID identifies the workload, which owns the addresses and names. It may be empty for a namespace. An
	// existing workload then keeps its ID. A new workload is named after the namespace, followed by "/" and the
	// interface unless that is the default. If the namespace has no name, the ID is random.
	ID string
	// NetNS is the network namespace: a path, a name below /run/netns, or the ID of a process in it.
	NetNS string
	// NetNSFile, if not nil, is the open namespace. It serves a daemon that cannot see the path NetNS because it
	// runs in a container. The caller may close the file when Attach has returned.
	NetNSFile *os.File
	// Interface is the name of the interface in the namespace. The default is "ethwe".
	Interface string
	// MAC is the MAC address of a new interface, or nil to let the node choose. In a named network the
	// MAC address is derived from the IPv4 address, and any other value is refused.
	MAC net.HardwareAddr
	// TAP creates a TAP device for Firecracker or QEMU instead of entering a namespace. The device is
	// [Workload.Port], and exists until Detach or a reboot. The node cannot put rules into a guest, so DNS gives
	// the guest the backends of a service instead of its virtual address.
	TAP bool
	// Device is the name of a TAP device that a hypervisor has created, to use instead of a new device. The node
	// protects that device, and never deletes it. Name the device again whenever you resume the guest.
	Device string
	// DHCP makes the node answer the guest's DHCPv4 requests with its first IPv4 address, the MTU, the resolver, the
	// search domain, the gateway and the subnet routes. The guest must use [Workload.MAC]. No other DHCP packets
	// pass the TAP device in either direction.
	DHCP bool
	// DefaultDHCP is like DHCP, but a kept guest keeps its earlier choice.
	DefaultDHCP bool
	// NoDHCP turns DHCP off. Without DHCP and NoDHCP, a kept guest keeps its choice on any host.
	NoDHCP bool
	// Owner is the ID of the user who may open the TAP device without CAP_NET_ADMIN. If it is zero, a kept guest
	// keeps its owner on this host, and any other device belongs to the user of this process. The owner of an
	// existing device cannot change.
	Owner int
	// NoOwner gives the new device of a kept guest to the user of this process again.
	NoOwner bool
	// Queues is the number of queues with which the hypervisor opens the TAP device, at most 256. If it is zero, a
	// kept guest keeps its number, and a new guest has one queue. An existing device cannot change between one queue
	// and several queues.
	Queues int

	// Keep makes the workload's identity last until Detach: its addresses, MAC address, network, names, routes,
	// labels and access rules. After [Node.Unplug] or a reboot, a request with the same ID gets all of that back.
	Keep bool
	// Movable is like Keep, and makes the identity the cluster's. A request with the same ID on any host then means
	// this workload, unless that host has a workload with the ID already. Such a request resumes the workload if
	// it is unplugged, and otherwise fails with [ErrElsewhere]. The addresses of a movable workload cannot change.
	Movable bool
	// Resume makes the request fail with [ErrNotAttached] instead of creating a workload. The ID must belong to a
	// workload that is running here or is kept. Use it in start scripts, which would otherwise create an open
	// workload if the ID is mistyped, or if the host is cut off from the workload's record.
	Resume bool
	// Incoming creates the TAP device for the live migration of a movable guest to this host. The guest moves here
	// with its first frame. A request without Incoming moves it only if no hypervisor holds its previous device.
	// The previous host then closes that device, and removes it when the hypervisor has let go. To cancel the
	// migration, call [Node.Unplug] on this host. Until the move, no request can change the identity here.
	Incoming bool
	// Force takes a movable workload although its host does not respond or still runs it. That host unplugs its
	// copy when it learns of the move. Nothing keeps the copy from writing to a shared disk.
	Force bool

	// Network is the name or ID of a named network to join instead of the default network. Create the network
	// with [Parts.Networks] first. A workload belongs to one network, so a second network needs another ID
	// and Interface.
	Network string
	// Subnet is a part of the default network to allocate from. It cannot be combined with Network.
	// The workload gets a resolver only if the host's address is in that subnet or DefaultRoute is
	// set. If a workload that is not kept restarts with a Subnet in which it has no address, it gives
	// up its previous addresses of that IP family.
	Subnet netip.Prefix
	// Addresses are the addresses to claim, with the prefix lengths of their subnets. If the list
	// is empty, the node allocates one address of each IP family.
	//
	// A workload that has its device gets them in addition to its addresses, even if it is a guest that is
	// switched off. For a parked workload, Attach fails if Addresses or Subnet would replace an address of
	// the same IP family. To change an address, attach the workload with both addresses, and then remove
	// the old address with [Node.Update]. Unlike [Node.Detach], that keeps its names and access rules.
	Addresses []netip.Prefix
	// AllowNetworkAddress accepts an address such as 10.2.1.0/24, which is otherwise refused as a likely typo.
	AllowNetworkAddress bool
	// NoAddress creates the interface without an address, so that a DHCP client in the namespace
	// can ask a server on the overlay. Repeat the request with the lease in Addresses, and with the
	// names, the service and the routes. The interface and its MAC address stay the same.
	//
	// Named networks, access rules and the spoof guard all depend on the workload's address and
	// would drop its DHCP packets, so Attach fails with [ErrUnsupported] if any of them applies.
	NoAddress bool

	// Names are DNS names for the addresses, with or without the domain. Workloads may share a name. A name
	// with a dot must end with the domain. Otherwise it is not registered, and is reported as problem.NameIgnored
	// until a later request sets names. A request may have up to 1,024 combinations of names and addresses.
	Names []string
	// Service makes the workload a backend of the service with this DNS name. The name gets one virtual address
	// for all backends, and "tasks." followed by the name lists their own addresses. An IPv4 subnet outside
	// [Config.Range] has no virtual addresses, so the name lists the backends there too.
	Service string
	// Health is the health of a new interface. A repeated or incoming request ignores it; use [Node.Update].
	Health Health
	// Labels are stored with the workload, for the caller's own use. They may total 64 KiB.
	Labels map[string]string

	// AllowFrom lists the connections that the workload may accept, and AllowTo the connections that it may open.
	// If a list is nil, a known workload keeps its list, and a new workload is open in that direction. The host
	// enforces the lists from the workload's first packet, and Attach fails if it cannot. AllowTo is refused if the
	// namespace has another way out, such as Docker's eth0.
	AllowFrom, AllowTo *allow.List
	// StoredLists accepts a rule that can never match, which is otherwise refused unless the workload has it already.
	// Set it if a container runtime has stored the lists and repeats them at each start.
	StoredLists bool

	// DefaultRoute adds a default route via the host's address in the workload's network.
	DefaultRoute bool
	// FallbackRoute is like DefaultRoute, but the route has a high metric. Use it if the namespace may get
	// default routes from several networks, which DefaultRoute refuses.
	FallbackRoute bool
	// Routes selects the routes of the network that the workload gets; see [Node.AddRoute]. If it is empty, a known
	// workload keeps its choice, and a new workload follows [Settings.NoRoutes].
	Routes RouteMode
	// NoResolver says that the workload does not need [Workload.Resolver]. Without NoResolver, or with
	// DefaultRoute, the host joins the workload's named network, but is not exposed there; see [Node.ExposeNetwork].
	NoResolver bool
	// NoMulticastRoute omits the route that sends multicast via the interface.
	NoMulticastRoute bool
	// Hairpin lets the workload reach itself via an address that the host translates.
	Hairpin bool
	// IngressQdisc lets the caller add an ingress qdisc to [Workload.Port] after Attach, for example to limit its
	// bandwidth; see hostnet.Attachment.
	IngressQdisc bool
	// AllowAddresses lists up to 32 further addresses or subnets from which the workload may send, such as a floating
	// address. The host drops the workload's packets from any other address of the cluster's ranges. The node does
	// not put these addresses on the interface. They cannot be combined with AllowFrom or AllowTo. If the list is nil, a
	// known workload keeps its list.
	AllowAddresses []netip.Prefix
	// Router lets the workload send from any address, and send IPv6 router advertisements.
	Router bool
	// NoRouter takes Router back from a known workload.
	NoRouter bool
}

const (
	maxRecords = 1024     // DNS records of one request: one for each name and address
	maxLabels  = 64 << 10 // bytes
)

// check returns the request with canonical values, or the error of its first invalid field.
func (r Request) check() (out workload.Request, err error) {
	out = r.convert()

	out.Names, err = checkNames(r.Names, len(r.Addresses))
	if err != nil {
		return out, err
	}
	out.ID, err = input.Text(r.ID)
	if err != nil {
		return out, fmt.Errorf("id: %w", err)
	}
	out.AllowFrom, out.AllowTo, err = checkLists(r.AllowFrom, r.AllowTo)
	if err != nil {
		return out, err
	}
	out.AllowAddresses, err = input.CheckAllowedAddresses(r.AllowAddresses)
	if err != nil {
		return out, err
	}

	if r.Interface != "" {
		out.Interface, err = input.DeviceName(r.Interface)
		if err != nil {
			return out, fmt.Errorf("interface: %w", err)
		}
	}
	if r.Device != "" {
		out.Port, err = input.DeviceName(r.Device)
		if err != nil {
			return out, fmt.Errorf("device: %w", err)
		}
	}

	// Whether a guest has DHCP may depend on its record, so that is checked later.
	return out, cmp.Or(checkKind(out), r.checkAddresses(), r.Health.check(), r.Routes.check(r.TAP, !r.NoDHCP), checkLabels(r.Labels))
}

// convert copies the fields that need no parsing.
func (r Request) convert() workload.Request {
	out := workload.Request{
		Identity: workload.Identity{
			TAP:           r.TAP,
			MAC:           r.MAC.String(),
			Addresses:     slices.Clone(r.Addresses),
			Network:       input.Trim(r.Network),
			DefaultRoute:  r.DefaultRoute || r.FallbackRoute,
			FallbackRoute: r.FallbackRoute,
			Routes:        string(r.Routes),
			Hairpin:       r.Hairpin,
			Router:        r.Router,
			Service:       input.Trim(r.Service),
			Health:        string(r.Health),
			Labels:        maps.Clone(r.Labels),
		},
		Device: workload.Device{
			NetNS:        input.Trim(r.NetNS),
			Owner:        r.Owner,
			GuestOptions: workload.GuestOptions{DHCP: r.DHCP, Queues: r.Queues},
		},

		Keep:     r.Keep || r.Movable || r.Incoming,
		Movable:  r.Movable || r.Incoming,
		Incoming: r.Incoming,
		Force:    r.Force,
		Resume:   r.Resume,

		StoredLists: r.StoredLists,

		DefaultDHCP: r.DefaultDHCP && r.TAP,
		NoDHCP:      r.NoDHCP,
		NoOwner:     r.NoOwner,
		NoRouter:    r.NoRouter,

		Subnet:           r.Subnet,
		NoAddress:        r.NoAddress,
		NoMulticastRoute: r.NoMulticastRoute,
		IngressQdisc:     r.IngressQdisc,
	}

	if r.NetNSFile != nil {
		out.Entry = fmt.Sprintf("/proc/self/fd/%d", r.NetNSFile.Fd())
	}
	return out
}

// checkKind returns an error if a request mixes the fields for a namespace and for a virtual machine.
func checkKind(r workload.Request) error {
	switch {
	case r.Incoming && !r.TAP:
		return errors.New("only a TAP device can be incoming; park a namespace on its host, and then attach it here")
	case r.TAP && (r.ID == "" || r.NetNS+r.Entry+r.Interface != ""):
		return errors.New("a request for a TAP device needs an ID, and has no namespace or interface")
	case r.Port != "" && !r.TAP:
		return errors.New("an existing device must be the TAP device of a virtual machine")
	case r.DHCP && r.NoDHCP:
		return errors.New("a request cannot turn DHCP both on and off")
	case r.Router && r.NoRouter:
		return errors.New("a request cannot both grant and revoke the role of a router")
	case r.Owner != 0 && r.NoOwner:
		return errors.New("a request cannot both set and reset the owner")
	}
	return device.GuestOptions{DHCP: r.DHCP, Owner: r.Owner, Queues: r.Queues}.Check(r.TAP)
}

func (r Request) checkAddresses() error {
	if len(r.MAC) != 0 && len(r.MAC) != 6 {
		return fmt.Errorf("invalid MAC address %q: it must have six bytes", r.MAC)
	}

	for _, addr := range r.Addresses {
		if r.AllowNetworkAddress && addr == addr.Masked() {
			addr = netip.PrefixFrom(addr.Addr(), addr.Addr().BitLen()) // it must still be a unicast address
		}
		if err := input.CheckAddress(addr); err != nil {
			return fmt.Errorf("address: %w", err)
		}
	}
	return nil
}

// checkNoAddress returns an error if the request sets NoAddress, but the workload cannot do without an address.
func (r Request) checkNoAddress(spoofGuard bool, terms nodeext.Terms) error {
	if !r.NoAddress {
		return nil
	}

	var cause string
	switch {
	case len(r.Addresses) > 0, r.Subnet.IsValid():
		cause = "the request also names an address or a subnet"
	case r.TAP, r.Keep, r.Movable:
		cause = "a virtual machine or a kept workload needs its address from the start"
	case r.DefaultRoute, r.FallbackRoute, r.Routes == ExitRoutes, r.Service != "":
		cause = "a default route or a service needs an address"
	case input.Trim(r.Network) != "":
		cause = "in a named network, the MAC address is derived from the IP address"
	case r.AllowFrom != nil, r.AllowTo != nil:
		cause = "access rules would drop its DHCP packets"
	case spoofGuard && !r.Router:
		cause = terms.Of(nodeext.TermSpoofGuard) + " would drop its DHCP packets"
	default:
		return nil
	}
	return fmt.Errorf("%w: attach an interface without an address: %s", ErrUnsupported, cause)
}

// checkNames returns the names for a number of addresses in canonical form. It skips blank names.
func checkNames(names []string, addresses int) (valid []string, err error) {
	if max(addresses, 1)*max(len(names), 1) > maxRecords {
		return nil, fmt.Errorf("too many addresses and names: the limit is %d combinations", maxRecords)
	}
	for _, text := range names {
		if input.Trim(text) == "" {
			continue
		}
		name, err := input.HostName(text)
		if err != nil {
			return nil, fmt.Errorf("name: %w", err)
		}
		valid = append(valid, name)
	}
	return valid, nil
}

func checkLabels(labels map[string]string) error {
	size := 0
	for key, value := range labels {
		size += len(key) + len(value)
	}
	if size > maxLabels {
		return fmt.Errorf("labels too large: %d bytes (limit: %d)", size, maxLabels)
	}
	return nil
}
