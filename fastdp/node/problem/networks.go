package problem

// Problems with named networks.
const (
	NetworkConflict Code = "network-conflict"
)

var networkKinds = []Kind{{
	Code:    NetworkConflict,
	Meaning: "Two networks have the same name or overlapping subnets, and accept no new workloads",
	Remedy:  "remove one of the networks by its ID",
}}
