package problem

// Problems with the devices and the firewall of the host.
const (
	RepairFailed Code = "repair-failed"
)

var hostKinds = []Kind{{
	Code:    RepairFailed,
	Meaning: "A device, an address or a rule differs from the configuration, and cannot be restored",
	Remedy:  "remove the cause that the text names; the repair is retried",
}}
