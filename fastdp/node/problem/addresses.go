package problem

// Problems with addresses.
const (
	AddressConflict    Code = "address-conflict"
	AddressTakeover    Code = "address-takeover"
	AddressUndeclared  Code = "address-undeclared"
	MACChanged         Code = "mac-changed"
	AddressOutdated    Code = "address-outdated"
	AddressUnreserved  Code = "address-unreserved"
	WorkloadStranded   Code = "workload-stranded"
	RingConflict       Code = "ring-conflict"
	AllocationPaused   Code = "allocation-paused"
	MajorityLost       Code = "majority-lost"
	SubnetFull         Code = "subnet-full"
	StoreFailed        Code = "store-failed"
	HostAddressMissing Code = "host-address-missing"
	IPv6Disabled       Code = "ipv6-disabled"
)

var addressKinds = []Kind{{
	Code:    AddressConflict,
	Meaning: "Two workloads have the same address",
	Remedy:  "restart the first owner to give it a new address",
}, {
	Code:    AddressTakeover,
	Meaning: "A workload claims the address of another workload with ARP or neighbour discovery",
	Remedy:  "stop the container that should not have the address; the address guard blocks such claims only in the cluster's ranges, and not from a router",
}, {
	Code:    AddressUndeclared,
	Meaning: "A container has added an address of the range to its interface, and that address was not declared for it",
	Remedy:  "remove the address, or declare it in the way that the workload was attached",
}, {
	Code:    MACChanged,
	Meaning: "A container has changed its MAC address, so the spoof guard drops its frames",
	Remedy:  "restore the address, or recreate the container and have its runtime request the new address",
}, {
	Code:    AddressOutdated,
	Meaning: "A workload has an address from a previous IPv6 range",
	Remedy:  "restart the workload to give it a new address",
}, {
	Code:    AddressUnreserved,
	Meaning: "The address of a movable workload or of its gateway is in the range of a host that does not reserve it",
	Remedy:  "upgrade that host",
	Warning: true,
}, {
	Code:    WorkloadStranded,
	Meaning: "The host of a movable workload is unreachable or was away for long, two workloads have one ID, or a hypervisor has outlasted a move",
	Remedy:  "if the host is lost, attach the workload elsewhere with Request.Force",
	Warning: true,
}, {
	Code:    RingConflict,
	Meaning: "Two hosts have different address ranges, or claim the same part of the range",
	Remedy:  "give all hosts the same Config.Range; if they have it already and the conflict lasts, reset the hosts of one ring",
}, {
	Code:    AllocationPaused,
	Meaning: "The host allocates no addresses, usually because it is waiting for other peers",
	Remedy:  "start or connect the other peers, and remove the peers that are gone for good with Allocator.TakeOver",
}, {
	Code:    MajorityLost,
	Meaning: "Most voters have become unreachable at once, so no addresses are reclaimed",
	Remedy:  "reconnect those hosts, or wait if an uplink is down; only if they are gone for good, run Allocator.TakeOverUnreachable on one of the remaining hosts",
}, {
	Code:    SubnetFull,
	Meaning: "A request on this host found no free address in a subnet, and no address has been freed since",
	Remedy:  "wait for absent hosts, remove workloads, remove the hosts that are gone for good with Allocator.TakeOver, set Settings.Ephemeral on hosts that are replaced often, or use a larger subnet",
}, {
	Code:    StoreFailed,
	Meaning: "The disk is full, failing or stalled, so the host cannot store addresses, workloads or networks",
	Remedy:  "make room in the file system of Config.Dir, and check that it is writable",
}, {
	Code:    HostAddressMissing,
	Meaning: "The host should have an address on the overlay, but has none",
	Remedy:  "remove the cause; until then, workloads have no name server and no gateway on this host",
}, {
	Code:    IPv6Disabled,
	Meaning: "IPv6 is configured, but the host's kernel does not permit it",
	Remedy:  "enable IPv6 on the host, and restart the daemon",
}}
