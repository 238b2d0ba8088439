// Package api defines the protocol of a weaver daemon's control socket and provides a client for
// it. The protocol is HTTP: attach, detach and report use JSON, and the requests inherited from
// Weave Net use plain text. The response to a failed request has a line of text, and a [Code] in the
// header [CodeHeader].
//
//	client := api.NewClient(api.DefaultSocket)
//	attachment, err := client.Attach(ctx, api.AttachRequest{NetNS: "/run/netns/web"})
//
// By default the control socket is a Unix socket that only its owner can open. Any process that can
// open it has the daemon's privileges.
package api

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/portmap"
)

// DefaultSocket is the default path of the control socket.
const DefaultSocket = "/run/weaver.sock"

// AttachRequest requests an interface on the overlay for a network namespace. Repeating a request adds only what is missing.
type AttachRequest struct {
	// NetNS is the network namespace: a path, a name below /run/netns, or the ID of a process in it.
	NetNS string `json:"netns"`
	// ID identifies the attachment, which owns the addresses and names. A container that restarts
	// with the same ID within the grace period keeps its address.
	//
	// If ID is empty, an existing attachment keeps its ID. A new attachment is named after the
	// namespace, followed by "/" and the interface unless that is the default interface. If the
	// namespace has no name, the ID is random.
	ID string `json:"id,omitempty"`
	// Interface is the interface name inside the namespace. The default is ethwe. A namespace can
	// have several interfaces, and each is a separate attachment.
	Interface string `json:"interface,omitempty"`
	// TAP creates a TAP device for a virtual machine. It requires ID, and excludes NetNS and Interface.
	TAP bool `json:"tap,omitempty"`
	// Device is the name of a TAP device that a hypervisor has created, to use instead of a new device.
	Device string `json:"device,omitempty"`
	// DHCP makes the daemon answer the guest's DHCPv4 requests.
	DHCP bool `json:"dhcp,omitempty"`
	// DefaultDHCP is like DHCP, but a kept guest keeps its earlier choice.
	DefaultDHCP bool `json:"defaultDHCP,omitempty"`
	// NoDHCP turns DHCP off for a guest that has it.
	NoDHCP bool `json:"noDHCP,omitempty"`
	// Owner is the ID of the user who may open the TAP device. Zero means the previous owner of a kept guest, or
	// else the daemon's user.
	Owner int `json:"owner,omitempty"`
	// NoOwner gives the new device of a kept guest to the daemon's user again.
	NoOwner bool `json:"noOwner,omitempty"`
	// Queues is the number of queues with which the hypervisor opens the TAP device. Zero means the previous number
	// of a kept guest, or else one queue.
	Queues int `json:"queues,omitempty"`
	// Keep makes the addresses, the MAC address, the names and the access rules last until the workload is detached.
	Keep bool `json:"keep,omitempty"`
	// Movable is like Keep, and lets other hosts attach the workload by its ID.
	Movable bool `json:"movable,omitempty"`
	// Resume makes the request fail instead of creating a workload.
	Resume bool `json:"resume,omitempty"`
	// Incoming prepares the live migration of a movable guest to this host.
	Incoming bool `json:"incoming,omitempty"`
	// Force takes a movable workload although its host does not respond or still runs it.
	Force bool `json:"force,omitempty"`
	// MAC is the MAC address of a new interface, or empty to let the daemon choose. In a named network
	// the MAC address is derived from the IPv4 address, and any other value is refused.
	MAC string `json:"mac,omitempty"`
	// Addresses lists the addresses to claim, with prefix lengths. If it is empty, the daemon
	// allocates an address of each IP family that it manages, or one address in Subnet.
	Addresses []netip.Prefix `json:"addresses,omitempty"`
	// AllowNetworkAddress accepts the first address of a subnet, such as 10.2.1.0/24, in Addresses,
	// as Weave Net does. Such an address is refused by default, because it is usually a typo.
	AllowNetworkAddress bool `json:"allowNetworkAddress,omitempty"`
	// NoAddress creates the interface without an address, for a DHCP client. Repeat the request with the lease in
	// Addresses. Named networks, access rules, the spoof guard and network policies exclude it.
	NoAddress bool `json:"noAddress,omitempty"`
	// Subnet is the subnet to allocate from. The zero value selects the daemon's default subnet.
	Subnet netip.Prefix `json:"subnet,omitzero"`
	// Network is the name or ID of a named network to join instead of the default network. It excludes
	// Subnet. An interface belongs to one network, so each further network needs another Interface.
	Network string `json:"network,omitempty"`
	// DefaultRoute adds a default route via the address of the host on the overlay. The request waits until the host has an
	// address.
	DefaultRoute bool `json:"defaultRoute,omitempty"`
	// FallbackRoute is like DefaultRoute, but the route has a high metric, so the namespace may have other
	// default routes.
	FallbackRoute bool `json:"fallbackRoute,omitempty"`
	// Resolver asks for [Attachment.Resolver]. In a named network, the host joins the network to provide it.
	Resolver bool `json:"resolver,omitempty"`
	// NoMulticastRoute omits the multicast route, so multicast follows the namespace's other
	// routes.
	NoMulticastRoute bool `json:"noMulticastRoute,omitempty"`
	// Hairpin lets the namespace reach itself via a service address that the host translates.
	Hairpin bool `json:"hairpin,omitempty"`
	// AllowAddresses replaces the further addresses and subnets from which the namespace may send, such as a floating
	// address. If it is nil, an existing attachment keeps its list.
	AllowAddresses []netip.Prefix `json:"allowAddresses,omitzero"`
	// Router lets the namespace send from any address, and send IPv6 router advertisements. It lasts until the
	// namespace is detached, or until a request sets NoRouter.
	Router   bool `json:"router,omitempty"`
	NoRouter bool `json:"noRouter,omitempty"`
	// Names are the DNS names to register for the addresses, with or without the domain.
	Names []string `json:"names,omitempty"`
	// Service makes the namespace a backend of the service with this DNS name. The name gets one virtual
	// address for all of its backends, and "tasks." followed by the name lists their own addresses.
	Service string `json:"service,omitempty"`
	// Routes selects the subnet routes that the namespace gets: "subnets", "none", or "exit" for the subnets and
	// an exit gateway. If it is empty, an existing attachment keeps its choice, and the daemon's default applies.
	Routes string `json:"routes,omitempty"`
	// AllowFrom and AllowTo replace the access rules for inbound and outbound connections. Their syntax is described at
	// [github.com/overweave/overweave/fastdp/allow.Parse], and "any" lifts a list. If a field is empty, an existing
	// attachment keeps its list, and a new attachment is open.
	AllowFrom string `json:"allowFrom,omitempty"`
	AllowTo   string `json:"allowTo,omitempty"`
	// StoredLists says that a container runtime has stored the lists, and repeats them at each start. The daemon then
	// warns about a rule that can never match, instead of refusing the request. Release 0.9 rejects the
	// field, so set it only if the lists have such a rule.
	StoredLists bool `json:"storedLists,omitempty"`
	// Pod is the Kubernetes pod that owns the namespace, or nil. Network policies apply only to
	// pods.
	Pod *Pod `json:"pod,omitempty"`
	// Wait is the timeout for the request. When it expires, the error says what the daemon was
	// waiting for. Zero means that the daemon waits until the client disconnects.
	Wait time.Duration `json:"wait,omitempty"`
}

// Attachment describes an interface on the overlay in a network namespace.
type Attachment struct {
	ID        string         `json:"id"`
	Container string         `json:"container,omitempty"` // container ID, if known and different from ID
	NetNS     string         `json:"netns"`
	Interface string         `json:"interface"` // interface name inside the namespace
	Port      string         `json:"port"`      // the host's end of the veth pair
	Addresses []netip.Prefix `json:"addresses"` // of both IP families; empty until an address is allocated
	Names     []string       `json:"names,omitempty"`
	Gateway   netip.Addr     `json:"gateway,omitzero"`  // next hop of the IPv4 default route, if requested
	Gateway6  netip.Addr     `json:"gateway6,omitzero"` // likewise for IPv6
	MAC       string         `json:"mac,omitempty"`     // set in the response to an AttachRequest, for pods and for virtual machines
	Pod       *Pod           `json:"pod,omitempty"`
	MTU       int            `json:"mtu,omitempty"` // in bytes, as set by the daemon
	Hairpin   bool           `json:"hairpin,omitempty"`
	Router    bool           `json:"router,omitempty"`
	Network   string         `json:"network,omitempty"` // name of the named network; empty in the default network
	NetworkID string         `json:"networkID,omitempty"`
	Service   string         `json:"service,omitempty"` // full name of the service of which it is a backend
	Health    Health         `json:"health,omitempty"`
	AllowFrom string         `json:"allowFrom,omitempty"` // the access rules for inbound connections; empty if they are all allowed
	AllowTo   string         `json:"allowTo,omitempty"`   // likewise for outbound connections
	// AllowAddresses are the further addresses and subnets from which it may send.
	AllowAddresses []netip.Prefix `json:"allowAddresses,omitempty"`
	// Warnings describes the parts of the request that are valid but probably unintended. It is set only in the response to an AttachRequest.
	Warnings []string `json:"warnings,omitempty"`
	// Resolver and Domain are the name server and search domain for the container's resolv.conf. They are
	// set only in the response to [AttachRequest.Resolver], and only if the container can reach the DNS server.
	Resolver netip.Addr `json:"resolver,omitzero"`
	Domain   string     `json:"domain,omitempty"`
	Routes   string     `json:"routes,omitempty"` // as in AttachRequest
	// Sharers are the backends that use this attachment's namespace without owning it, as containers
	// with Docker's `--network container:NAME` do.
	Sharers []Sharer `json:"sharers,omitempty"`

	// TAP is true if Port is the TAP device of a virtual machine. DHCP, Owner and Queues are as in [AttachRequest].
	TAP    bool `json:"tap,omitempty"`
	DHCP   bool `json:"dhcp,omitempty"`
	Owner  int  `json:"owner,omitempty"`
	Queues int  `json:"queues,omitempty"`

	// Keep, Movable and Incoming are as in [AttachRequest]. Parked is true for a kept workload without an interface.
	Keep     bool `json:"keep,omitempty"`
	Movable  bool `json:"movable,omitempty"`
	Incoming bool `json:"incoming,omitempty"`
	Parked   bool `json:"parked,omitempty"`
}

// Sharer is a container that is a backend of a service at another container's addresses.
type Sharer struct {
	Container string `json:"container"`
	Service   string `json:"service"` // full name
	Health    Health `json:"health,omitempty"`
}

// Health is what Docker reports about a container. It is empty if the container is ready.
type Health string

// A container that is not ready or unhealthy gets a service's connections only if the service has no other backend.
const (
	NotReady  Health = "not ready" // starting, paused or stopping
	Unhealthy Health = "unhealthy" // failing its health check; DNS omits it from names that a healthy container has too
	Exited    Health = "exited"    // it has no DNS names, and is not a backend
)

// Pod identifies a Kubernetes pod.
type Pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid,omitempty"`
}

// String returns "namespace/name".
func (p Pod) String() string { return p.Namespace + "/" + p.Name }

// DetachRequest requests the removal of an attachment. NetNS can be used instead of ID if the namespace has a single attachment.
type DetachRequest struct {
	NetNS string `json:"netns,omitempty"`
	ID    string `json:"id,omitempty"`
	// Addresses lists the addresses to remove. If it is empty, all addresses are removed. The
	// interface is removed together with its last address.
	Addresses []netip.Prefix `json:"addresses,omitempty"`
	// Reserve keeps the addresses reserved for the grace period, as when a container exits.
	// Otherwise, hosts and services that have not noticed the removal could mistake the next owner
	// of an address for this container.
	Reserve bool `json:"reserve,omitempty"`
	// Keep parks the workload: it loses its interface, and keeps its identity until it is detached without Keep.
	Keep bool `json:"keep,omitempty"`
}

// Report describes the state of a daemon.
type Report struct {
	Version         string
	Started         time.Time
	Router          mesh.Status
	Switch          vswitch.SwitchStatus
	NAT             *sleeve.NATStatus `json:",omitempty"` // nil until a peer has reported this host's address
	PortMapping     *portmap.Status   `json:",omitempty"` // nil without --port-mapping
	Bridge          BridgeStatus
	Datapath        *snapshot.Datapath   `json:",omitempty"` // nil without a kernel datapath
	Shortcut        *snapshot.Shortcut   `json:",omitempty"` // nil unless the mode is bridged_vxlan and --shortcut is not off
	Encryption      *snapshot.Encryption `json:",omitempty"` // nil unless the datapath's tunnels are encrypted
	IPAM            *ipam.Status         `json:",omitempty"` // nil if no IPv4 addresses are allocated
	IPv6            *ipam.BlockStatus    `json:",omitempty"` // nil if no IPv6 addresses are allocated
	IPv6Off         string               `json:",omitempty"` // why IPv6 is not used although it is configured
	Networks        *network.Status      `json:",omitempty"` // nil if there are no named networks
	NetworkWarnings []string             `json:",omitempty"` // Docker networks that are less separate than they look
	Services        []network.Service    `json:",omitempty"`
	Routes          []network.Route      `json:",omitempty"` // of all networks
	RouteConflicts  []string             `json:",omitempty"` // routes that containers do not use because of their other interfaces
	DNS             *DNSStatus           `json:",omitempty"` // nil if DNS is disabled
	Policies        *enforce.Status      `json:",omitempty"` // nil if no network policies are enforced
	Cluster         *ClusterStatus       `json:",omitempty"` // nil unless the daemon runs as a Kubernetes add-on
	Problems        []problem.Problem    // including warnings
	Gaps            []ProtectionGap      `json:",omitempty"`
	Attachments     []Attachment
	Conflicts       []Conflict
	Targets         []string // the peers to connect to, as configured
	Outdated        bool     `json:",omitempty"` // the executable was replaced after the daemon started

	Flows *FlowStatus `json:",omitempty"` // nil if flow records are off

	Workloads *snapshot.Workloads     `json:",omitempty"`
	Presence  []snapshot.PeerPresence // of the other hosts
}

// ClusterStatus describes the Kubernetes add-on on this node.
type ClusterStatus struct {
	// Problems describe failures, such as an unreachable API server.
	Problems []string `json:",omitempty"`
	// Warnings describe what may be deliberate, such as a missing portmap plugin.
	Warnings []string `json:",omitempty"`
	// PodCIDRs are the ranges in the Node object. The add-on does not allocate from them.
	PodCIDRs []netip.Prefix `json:",omitempty"`
}

// ProtectionGap describes protection, such as encryption, that the configuration asks for but that
// is not in effect.
type ProtectionGap struct {
	Text string
	// Mistake is true if the configuration is certainly wrong, and false if it may be deliberate.
	Mistake bool
}

// BridgeStatus describes the bridge and the other parts of the host's configuration.
type BridgeStatus struct {
	Name       string
	Mode       string
	Addresses  []netip.Prefix // the host's overlay addresses
	Port       string         // type of the port between bridge and switch: "tap" or "packet socket"
	PortNote   string         `json:",omitempty"` // why the preferred type is not used
	Trouble    string         `json:",omitempty"` // why the host has no address although it is configured to have one
	MTU        int
	Firewall   FirewallStatus
	Repairs    int      // number of differences from the configuration that were repaired
	GuardDrops uint64   // frames with forged addresses, and router advertisements, that the host has dropped
	Faults     []string `json:",omitempty"` // differences from the configuration that are not repaired yet
	Missing    []string `json:",omitempty"` // attachments whose interface no longer exists, although the container does; they are released after the grace period
}

// FirewallStatus describes the host's firewall rules for the overlay.
type FirewallStatus struct {
	Exposed    []netip.Prefix `json:",omitempty"` // subnets of the overlay that the host routes to other networks
	Masquerade bool           // the host masquerades traffic between these subnets and other networks
	Restricted bool           `json:",omitempty"` // the host forwards only for its own containers, published ports and routes
	Inbound    bool           `json:",omitempty"` // despite Restricted, the host routes from any machine into the default network
	Repairs    int            // number of times that missing rules were restored
	Trouble    []string       `json:",omitempty"` // descriptions of rules and settings that may block the overlay's traffic
	Warnings   []string       `json:",omitempty"` // like Trouble, but no container is known to be affected
}

// DNSStatus describes the name service.
type DNSStatus struct {
	Domain    string
	Address   string           // address of the DNS server
	Upstreams []netip.AddrPort // name servers for other domains
	TTL       time.Duration
	Table     dns.Status       // counters of names and of gossip
	Server    dnsserver.Status // counters of queries
	Entries   []dns.Entry
}
