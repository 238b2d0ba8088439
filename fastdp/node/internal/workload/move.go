package workload

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// A Source is a kept workload as the cluster's record or a backup describes it.
type Source struct {
	Identity
	Lifetime
	GuestOptions
	// Guarded is the field of the guest's device on its current host.
	Guarded bool
}

// record returns the record of the source on a host that has r for the same ID.
func (s Source) record(r Record) (Record, error) {
	if r.Phase == Closed && r.MAC != s.MAC {
		return r, heldError(r)
	}

	next := Record{ID: r.ID, Identity: s.Identity, Lifetime: s.Lifetime}
	next.Keep = true

	// A workload that returns gets its former device back.
	if r.MAC == s.MAC {
		next.Device = r.Device
	}
	if !s.Undecided || next.Port == "" {
		next.GuestOptions = s.GuestOptions
	}
	return next, nil
}

func heldError(r Record) error {
	return fmt.Errorf("a hypervisor still holds the device %s of %s, which has left this host", r.Port, r.ID)
}

// checkUnchanged returns an error if a request would change the identity of an incoming workload. The
// cluster's record would undo the change.
func checkUnchanged(r, next Record) error {
	if r.Portable().Equal(next.Portable()) {
		return nil
	}
	return fmt.Errorf("%w: change the names, routes, labels, health and access rules of %s there, or after its arrival", ErrElsewhere, r.ID)
}

// Restore creates the record of a kept workload that belongs on this host. The workload is parked,
// unless its guest has outlasted the record.
type Restore struct {
	Source
	// Device describes the device that the workload has or is going to get.
	Device Device
	// Found says that the device exists already.
	Found bool
	// Claim says that the workload comes from a backup, so nothing reserves its addresses yet.
	Claim bool
}

func (s Restore) apply(r Record) (Record, error) {
	if r.Phase.Exists() {
		return r, errors.New("another request has just attached it")
	}

	next, err := s.record(r)
	if err != nil {
		return r, err
	}
	if next.Port == "" {
		next.Device = s.Device
		next.GuestOptions = s.GuestOptions
	}

	next.Phase = Running
	if !s.Found {
		next.Phase = Unplugged
		next.Health = nodeext.Exited
	}
	return next, nil
}

// Follow gives a movable workload the identity that the cluster's record has.
type Follow struct {
	Identity
	Base string
}

func (f Follow) apply(r Record) (Record, error) {
	health := r.Health
	r.Identity = f.Identity
	r.Base = f.Base

	// Only the workload's host can observe its health.
	if r.Phase != Incoming {
		r.Health = health
	}
	return r, nil
}

// Agree reports that the cluster's record has all changes of a movable workload.
type Agree struct {
	Born int64
	Base string
}

func (Agree) isFact() {}

func (a Agree) apply(r Record) (Record, error) {
	r.Born = a.Born
	r.Base = a.Base
	r.Replaces = 0
	return r, nil
}

// Arrive reports that an incoming guest runs on this host.
type Arrive struct{}

func (Arrive) isFact() {}

func (Arrive) apply(r Record) (Record, error) {
	if r.Phase == Incoming {
		r.Phase = Running
	}
	return r, nil
}

// Depart takes a movable workload off this host, because another host has it or has detached it.
type Depart struct {
	// Held says that a hypervisor has the device open.
	Held bool
}

func (d Depart) apply(r Record) (Record, error) {
	if d.Held && r.Phase.HasDevice() {
		return r.left(Closed), nil
	}
	return r.left(Departed), nil
}

// left returns the record of a workload that is no longer on this host. The lists stay, so that the
// port is still protected if anybody opens it.
func (r Record) left(phase Phase) Record {
	next := Record{ID: r.ID, Phase: phase, Device: r.Device, Lifetime: r.Lifetime}
	next.TAP = r.TAP
	next.MAC = r.MAC
	next.AllowFrom = r.AllowFrom
	next.AllowTo = r.AllowTo
	return next
}
