package problem

// Problems with addresses.
const (
	AddressConflict Code = "address-conflict"
)

var addressKinds = []Kind{{
	Code:    AddressConflict,
	Meaning: "Two workloads have the same address",
	Remedy:  "restart the workload that the text names first, which gives it a new address",
}}
