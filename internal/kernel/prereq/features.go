package prereq

// A Feature is something that users can do only if the kernel meets its requirements.
type Feature uint8

// The features, in the order of the manual.
const (
	Basics Feature = iota
	FastUserSpace
	Datapath
	BridgedTunnels
	Shortcut
	Encryption
	Encryption6
	TunnelGuard
	Firewall
	PortGuards
	Networks
	Backstop
	Routes
	Routing6
	Services
	Guests
	GuestDHCP
	SharedGateways
	AccessRules
	Denials
	SharedDNSPort
	DockerNames
	DockerOutage
	KubernetesServices
	Policies
	PolicyBackstop
	PolicySources
	FlowRecords
	SharedTables
	MACLimit
)

// A Description is the row of a [Feature] in the table.
type Description struct {
	Name    string // in lower case, unless it starts with a proper name
	Page    string // of the manual, relative to docs/reference; may be empty
	Without string // the consequence of a missing requirement

	Needs []Requirement
	// NeedsWithoutTCX are further requirements on a kernel without [TCX].
	NeedsWithoutTCX []Requirement
}

// tcFilters are needed where a tcx program cannot take the place of a tc filter.
var tcFilters = []Requirement{Clsact, BPFClassifier}

var features = [...]Description{
	Basics: {
		Name:    "basic operation",
		Needs:   []Requirement{NetNS, Bridge, Veth},
		Without: "The daemon cannot start",
	},
	FastUserSpace: {
		Name:    "fast user-space forwarding",
		Needs:   []Requirement{TUN},
		Without: "A slower packet socket is used",
	},
	Datapath: {
		Name:    "kernel forwarding with Open vSwitch",
		Page:    "../design/kernel-forwarding.md",
		Needs:   []Requirement{OpenVSwitch, VXLAN, TUN, linuxForDatapath},
		Without: "See the next row",
	},
	BridgedTunnels: {
		Name:    "kernel forwarding without Open vSwitch",
		Needs:   []Requirement{VXLAN, TUN, PacketSockets, NFTInet, Clsact, BPFClassifier, linuxForBridgedTunnels},
		Without: "Frames are forwarded in user space",
	},
	Shortcut: {
		Name:    "the eBPF shortcut",
		Page:    "../design/shortcut.md",
		Needs:   []Requirement{EBPF, TCX},
		Without: "Frames take the bridge",
	},
	Encryption: {
		Name:    "encrypted kernel forwarding",
		Needs:   []Requirement{XFRM, ESP4, VXLAN, PacketSockets},
		Without: "Frames are encrypted in user space",
	},
	Encryption6: {
		Name:    "encrypted kernel forwarding over IPv6",
		Needs:   []Requirement{XFRM, ESP6},
		Without: "Frames are encrypted in user space",
	},
	TunnelGuard: {
		Name:    "the second guard for encrypted tunnels",
		Page:    "../design/esp.md#two-guards",
		Needs:   []Requirement{NFTConntrack, NFTXFRM},
		Without: "`weaver check` shows a warning",
	},
	Firewall: {
		Name:    "firewall rules and masquerading",
		Needs:   []Requirement{NFTConntrack, ConntrackMarks, NFTMasquerade},
		Without: "Containers cannot reach other networks via the host",
	},
	PortGuards: {
		Name:    "the guards in nftables",
		Page:    "../guides/ethernet.md",
		Needs:   []Requirement{NFTBridge, NFTBridgeMeta},
		Without: "With `--spoof-guard`, the daemon cannot start. The address guard and the RA guard need tc filters",
	},
	Networks: {
		Name:    "isolated networks",
		Page:    "../guides/networks.md",
		Needs:   []Requirement{NFTBridge, NFTBridgeMeta, NFTConntrack},
		Without: "Containers cannot join them",
	},
	Backstop: {
		Name:            "the backstop of networks and guards",
		Page:            "protections.md#the-backstop",
		Needs:           []Requirement{RoutingRules4},
		NeedsWithoutTCX: tcFilters,
		Without:         "`weaver check` shows a warning",
	},
	Routes: {
		Name:    "routes",
		Page:    "../guides/routes.md",
		Needs:   []Requirement{RoutingRules4, NFTConntrack, NFTMasquerade, NFTNAT, NFTReject},
		Without: "Containers get no routes",
	},
	Routing6: {
		Name:    "routes and the backstop for IPv6",
		Needs:   []Requirement{RoutingRules6},
		Without: "They work only for IPv4",
	},
	Services: {
		Name:    "services",
		Page:    "../guides/services.md",
		Needs:   []Requirement{NFTConntrack, NFTNAT, NFTNumgen, NFTReject},
		Without: "Containers cannot use virtual addresses",
	},
	Guests: {
		Name:    "virtual machines",
		Page:    "../guides/virtual-machines.md",
		Needs:   []Requirement{TUN},
		Without: "The guest is not attached",
	},
	GuestDHCP: {
		Name:            "DHCP for virtual machines",
		Needs:           []Requirement{PacketSockets},
		NeedsWithoutTCX: tcFilters,
		Without:         "The guest is not attached",
	},
	SharedGateways: {
		Name:    "shared gateways",
		Page:    "../guides/moving.md#the-shared-gateway",
		Needs:   []Requirement{NFTBridge, NFTBridgeMeta},
		Without: "The daemon logs a warning",
	},
	AccessRules: {
		Name:            "access rules",
		Page:            "access-rules.md",
		Needs:           []Requirement{BridgeNetfilter, NFTBridge, NFTBridgeMeta, NFTConntrack, ConntrackMarks, ConntrackNetlink, EBPF, NFTRanges},
		NeedsWithoutTCX: tcFilters,
		Without:         "A workload with rules is not attached",
	},
	Denials: {
		Name:    "reporting and refusing denied packets",
		Page:    "access-rules.md#refusing-instead-of-dropping",
		Needs:   []Requirement{NFLog, NFTLog, NFTLimit},
		Without: "They are dropped silently",
	},
	SharedDNSPort: {
		Name:    "sharing port 53",
		Page:    "../guides/dns.md#other-name-servers",
		Needs:   []Requirement{NFTSocket, NFTNAT},
		Without: "The DNS server binds that port",
	},
	DockerNames: {
		Name:    "Docker names without --dns",
		Page:    "docker.md#names",
		Needs:   []Requirement{NFTConntrack, NFTRedirect},
		Without: "Containers need `--dns`",
	},
	DockerOutage: {
		Name:    "Docker's DNS server in a long outage",
		Page:    "../design/container-dns.md#long-lived-sockets",
		Needs:   []Requirement{NFTConntrack, ConntrackZones},
		Without: "A socket that stays in use gets no answers until the daemon returns",
	},
	KubernetesServices: {
		Name:    "Kubernetes Services",
		Needs:   []Requirement{BridgeNetfilter},
		Without: "The node does not become ready",
	},
	Policies: {
		Name:    "network policies",
		Page:    "policy.md",
		Needs:   []Requirement{BridgeNetfilter, NFTConntrack, ConntrackMarks, ConntrackNetlink, NFTRanges},
		Without: "Policies cannot be enforced",
	},
	PolicyBackstop: {
		Name:    "the backstop of network policies",
		Page:    "protections.md",
		Needs:   []Requirement{EBPF, TCX},
		Without: "`weaver check` shows a warning",
	},
	PolicySources: {
		Name:    "checking pods' source addresses",
		Needs:   []Requirement{NFTBridge, NFTBridgeMeta},
		Without: "Policies are enforced, but a pod can spoof its address",
	},
	FlowRecords: {
		Name:    "flow records",
		Page:    "../guides/flows.md",
		Needs:   []Requirement{BridgeNetfilter, NFTConntrack, ConntrackNetlink},
		Without: "Connections are not recorded",
	},
	SharedTables: {
		Name:    "fair shares of kernel tables",
		Page:    "limits.md#shared-kernel-tables",
		Needs:   []Requirement{NFTBridge, NFTBridgeMeta, NFTConntrack, NFTLimit, ConntrackNetlink},
		Without: "One workload can fill a table",
	},
	MACLimit: {
		Name:    "the limit on MAC addresses per container",
		Needs:   []Requirement{linuxForLockedPorts},
		Without: "The port only stops learning",
	},
}

// Features returns all features.
func Features() []Feature {
	list := make([]Feature, len(features))
	for i := range list {
		list[i] = Feature(i)
	}
	return list
}

// Describe returns the feature's row in the table. The caller must not modify its slices.
func (f Feature) Describe() Description { return features[f] }

// String returns the name of the feature.
func (f Feature) String() string { return features[f].Name }
