package workload

// A Phase says where a workload is in its life. The package's documentation has a table.
type Phase uint8

const (
	// Absent is the phase of an ID without a record.
	Absent Phase = iota
	// Pending lasts while a request creates the device, and the hooks decide about it. [Next] never
	// returns this phase.
	Pending
	// Running means that the workload is on this host and has its device.
	Running
	// Unplugged means that the workload is on this host, but has no device. A kept workload is then
	// parked. Any other workload is deleted after its grace period.
	Unplugged
	// Incoming means that the device is waiting for a guest that is still on another host.
	Incoming
	// Closed means that the guest has left, but a hypervisor still holds its device. Deleting the
	// device would be final, because a hypervisor cannot open a device again.
	Closed
	// Departed means that the workload has left. The record stays for a short time, so that the next
	// host can fetch the workload's DNS answers, or give the workload back.
	Departed
)

var phaseNames = [...]string{"absent", "pending", "running", "unplugged", "incoming", "closed", "departed"}

func (p Phase) String() string { return phaseNames[p] }

// HasDevice reports whether a device exists in this phase, and has been admitted.
func (p Phase) HasDevice() bool { return p.Forwards() || p == Closed }

// Forwards reports whether the device passes frames in this phase.
func (p Phase) Forwards() bool { return p == Running || p == Incoming }

// Exists reports whether users see a workload on this host in this phase.
func (p Phase) Exists() bool { return p != Absent && p != Closed && p != Departed }

// A Kind is the type of a workload.
type Kind uint8

const (
	Container Kind = iota // a network namespace, behind a veth pair
	Guest                 // a virtual machine, behind a TAP device
	Host                  // the host itself, as a member of a named network
)
