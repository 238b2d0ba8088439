package problem

// Problems with the devices and the firewall of the host.
const (
	RepairFailed     Code = "repair-failed"
	InterfaceMissing Code = "interface-missing"
	DatapathFailed   Code = "datapath-failed"
	EncryptionFailed Code = "encryption-failed"
	FirewallBlocks   Code = "firewall-blocks"
	FirewallMayBlock Code = "firewall-may-block"
	GuardInactive    Code = "guard-inactive"
	ShortcutInactive Code = "shortcut-inactive"
)

// Problems with the kernel tables that all workloads of a host share.
const (
	ConnectionsLimited Code = "connections-limited"
	GroupsLimited      Code = "groups-limited"
)

// StateSetAside is the problem of a host whose files were written under another peer name.
const StateSetAside Code = "state-set-aside"

var hostKinds = []Kind{{
	Code:    StateSetAside,
	Meaning: "Kept workloads, their addresses, routes or manual names are not in use, because they belong to a former peer name of this host",
	Remedy:  "start the daemon with the former name, or delete set-aside.json if this host is a clone",
}, {
	Code:    RepairFailed,
	Meaning: "A device, an address or a rule differs from the configuration, and cannot be restored",
	Remedy:  "remove the cause; the repair is retried automatically",
}, {
	Code:    InterfaceMissing,
	Meaning: "A workload is running, but its interface was deleted",
	Remedy:  "restart the workload or attach it again, before its addresses are released",
}, {
	Code:    DatapathFailed,
	Meaning: "Forwarding in the kernel has stopped",
	Remedy:  "look for another program that has the UDP port of the tunnels, or that changes the bridge or the Open vSwitch datapath, and restart the daemon",
}, {
	Code:    EncryptionFailed,
	Meaning: "The IPsec state of the kernel tunnels cannot be maintained",
	Remedy:  "look for another program that changes IPsec policies, with 'ip xfrm monitor'",
}, {
	Code:    FirewallBlocks,
	Meaning: "A firewall rule or a sysctl blocks traffic that workloads need",
	Remedy:  "change the rule or the setting so that the overlay's traffic passes",
}, {
	Code:    FirewallMayBlock,
	Meaning: "A firewall rule or a sysctl blocks traffic that no workload is known to need",
	Remedy:  "change the rule or the setting if workloads need that traffic",
	Warning: true,
}, {
	Code:    GuardInactive,
	Meaning: "A guard against forged or unencrypted packets is incomplete on this host",
	Remedy:  "use a kernel with the missing feature, or load its module, and restart the daemon",
	Warning: true,
}, {
	Code:    ShortcutInactive,
	Meaning: "A mode of the eBPF shortcut was chosen, but the shortcut is not in use",
	Remedy:  "remove the cause, or use the default of Settings.Shortcut",
	Warning: true,
}, {
	Code:    ConnectionsLimited,
	Meaning: "A network has exceeded its share of the conntrack table in the last minute, so some of its own connections fail",
	Remedy:  "find out why that workload has so many connections, or raise the sysctl net.netfilter.nf_conntrack_max",
	Warning: true,
}, {
	Code:    GroupsLimited,
	Meaning: "A network has exceeded its share of the bridge's multicast table in the last minute, so it misses the traffic of some groups",
	Remedy:  "find out why that workload joins so many groups, or raise the bridge's mcast_hash_max with `ip link`",
	Warning: true,
}}
