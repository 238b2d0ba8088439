package attach

import (
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// A step is one part of a change. It does nothing if the two records do not differ in its respect.
type step string

const (
	take     step = "take"     // get the workload from its previous host
	reserve  step = "reserve"  // store a pending record
	allocate step = "allocate" // get addresses, gateways and a service
	free     step = "free"     // free the addresses that are no longer recorded

	admit  step = "admit"  // ask the hooks
	notify step = "notify" // tell the hooks that the workload is going

	protect    step = "protect"    // enforce the access rules
	configure  step = "configure"  // remove addresses, or change routes, in a container
	connect    step = "connect"    // create or complete the device
	suspend    step = "suspend"    // take the port down, or bring it up
	disconnect step = "disconnect" // remove or close the device

	stage     step = "stage"     // show the record in the table
	save      step = "save"      // store the record
	saveLater step = "saveLater" // store the record in the background

	names    step = "names"    // replace the DNS records
	gateways step = "gateways" // answer for the shared gateway
	confine  step = "confine"  // route a pending container to its exit gateway
	clients  step = "clients"  // update backends, services and routes
	forget   step = "forget"   // drop the previous device's rules, answers and manual names
)

// A plan lists the steps of a change.
type plan struct {
	// If any of these steps fails, the change is undone.
	try []step
	// These steps follow the point of no return. All of them run, even if some fail.
	finish []step
}

// restoreSteps lead back to the previous record of a change that has failed.
var restoreSteps = []step{suspend, protect, configure, stage, names, gateways, connect, clients}

// plan returns the steps that lead from c.prev to c.next.
//
// The access rules come before the device, so that they see its first frame. They also come before the
// disk, so that a later run never finds a list without its effects.
func (c *change) plan() plan {
	if c.isFact() {
		return plan{finish: []step{protect, saveLater, names, forget, gateways, suspend, connect, clients}}
	}

	_, isUnplug := c.intent.(workload.Unplug)
	_, isVacate := c.intent.(workload.Vacate)
	hadDevice := c.prev.Phase.HasDevice() || c.prev.Phase == workload.Pending
	switch {
	case c.next.Phase == workload.Absent:
		return plan{try: []step{notify, free, save}, finish: []step{forget, gateways}}

	case c.creating:
		// The hooks come last, because they may need the device.
		return plan{
			try:    []step{take, reserve, allocate, protect, stage, names, gateways, connect, confine, admit, protect, save, clients},
			finish: []step{forget},
		}

	case c.next.Phase.Forwards():
		return c.planUpdate()

	case hadDevice || isUnplug || isVacate || !c.next.Phase.Exists():
		// A device cannot be brought back, and a full disk must not keep a container from stopping.
		// Removing a device takes the kernel tens of milliseconds. Meanwhile, clients already turn to other
		// backends, and the namespace loses its rules.
		return plan{try: []step{names, notify, clients, disconnect}, finish: []step{saveLater, forget, gateways, free}}
	}

	// Only the record changes.
	return plan{try: []step{reserve, allocate, free, save, gateways}}
}

// planUpdate returns the steps for a device that exists, and stays.
func (c *change) planUpdate() plan {
	update := []step{protect, configure, save, names, gateways, suspend, connect, clients}

	switch c.intent.(type) {
	case workload.Attach:
		// The hooks come first. The workload is running, so it could use anything that it got while they
		// decide, such as an exemption from the spoof guard.
		steps := slices.Concat([]step{allocate, admit}, update)

		// An incoming guest changes hands last, because its previous host then gives up a device.
		if c.prev.Phase == workload.Incoming {
			return plan{try: append(steps, take)}
		}
		return plan{try: slices.Insert(steps, 0, take)}

	case workload.FreeSurplus:
		return plan{try: []step{free, save}}
	}

	// A hook must cover an address for as long as the interface has it.
	steps := slices.Concat([]step{allocate}, update)
	if len(workload.Without(c.prev.Addresses, c.next.Addresses)) > 0 {
		steps = append(steps, admit)
	}
	return plan{try: steps}
}

// createsDevice reports whether the next record needs a device that does not exist yet.
func (c *change) createsDevice() bool {
	exists := c.prev.Phase.HasDevice() || c.prev.Phase == workload.Pending || c.found()
	return c.next.Phase.Forwards() && !exists && !c.isFact()
}

// hasDefaultGuards reports whether the next record's device has the default guards.
func (c *change) hasDefaultGuards() bool {
	// A guest keeps running in a live migration, so it keeps its guards too.
	if a, ok := c.request(); ok && c.creating && a.Incoming && a.Source != nil {
		return a.Source.Guarded
	}

	// If a guest has outlasted its record, nothing shows that it was attached without them.
	unrecorded := c.found() && !c.prev.Phase.Exists()
	isNew := c.creating || unrecorded
	return c.next.Guarded || (isNew && !c.next.IsHost())
}

func (c *change) isFact() bool {
	_, isFact := c.intent.(workload.Fact)
	return isFact
}

// request returns the intent if it is a request to attach.
func (c *change) request() (a workload.Attach, ok bool) {
	a, ok = c.intent.(workload.Attach)
	return a, ok
}

// found reports whether the intent has found a device that the previous record does not know.
func (c *change) found() bool {
	switch intent := c.intent.(type) {
	case workload.Attach:
		return intent.Found
	case workload.Restore:
		return intent.Found
	}
	return false
}
