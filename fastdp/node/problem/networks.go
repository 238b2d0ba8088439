package problem

// Problems with named networks.
const (
	HostNotExposed    Code = "host-not-exposed"
	NetworkConflict   Code = "network-conflict"
	NetworkDuplicate  Code = "network-duplicate"
	NetworkInDoubt    Code = "network-in-doubt"
	NetworkLost       Code = "network-lost"
	NetworkUnenforced Code = "network-unenforced"
	SubnetShared      Code = "subnet-shared"
)

var networkKinds = []Kind{{
	Code:    HostNotExposed,
	Meaning: "In the last hour, a workload has tried a port of a host that is only a resolver or gateway in its network",
	Remedy:  "if the workload should reach the host, expose the host in that network, or add @host:PORT to the workload's allow-to list",
	Warning: true,
}, {
	Code:    NetworkConflict,
	Meaning: "Two networks have the same name or overlapping subnets, and accept no new workloads",
	Remedy:  "remove one of the networks by its ID, with Parts.Networks.Remove",
}, {
	Code:    NetworkDuplicate,
	Meaning: "A network has yielded its name or subnet to another network, and accepts no workloads",
	Remedy:  "remove the duplicate by its ID, with Parts.Networks.Remove",
	Warning: true,
}, {
	Code:    NetworkInDoubt,
	Meaning: "A network may have been removed, but no host has evidence that a user removed it",
	Remedy:  "remove the network with Parts.Networks.Remove, or keep it by repeating Parts.Networks.Create",
	Warning: true,
}, {
	Code:    NetworkLost,
	Meaning: "A workload is cut off, because its network was removed, is unknown, or has lost its subnet to another network",
	Remedy:  "detach the workload and attach it again; or start a host that knows the network, or remove the other network",
}, {
	Code:    NetworkUnenforced,
	Meaning: "The workloads of some hosts can receive and forge the frames of named networks",
	Remedy:  "upgrade or reconfigure those hosts, or run only trusted workloads on them",
}, {
	Code:    SubnetShared,
	Meaning: "A workload in the default network has an address in a subnet that looks separate, but is not",
	Remedy:  "attach the workload to a named network instead; see Parts.Networks.Create",
	Warning: true,
}}
