package problem

// Problems with named networks.
const (
	NetworkConflict   Code = "network-conflict"
	NetworkUnenforced Code = "network-unenforced"
	SubnetShared      Code = "subnet-shared"
)

var networkKinds = []Kind{{
	Code:    NetworkConflict,
	Meaning: "Two networks have the same name or overlapping subnets, and accept no new workloads",
	Remedy:  "remove one of the networks by its ID, with Parts.Networks.Remove",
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
