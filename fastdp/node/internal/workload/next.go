package workload

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// Package node documents these errors.
var (
	ErrNotAttached  = errors.New("not attached")
	ErrOtherNetwork = errors.New("belongs to another network")
	ErrElsewhere    = errors.New("another host has the workload")
	ErrUnsupported  = errors.New("not supported by the daemon's configuration")
)

// NeedsRange returns the error for a request about a feature, such as "routes", if the node has no
// IPv4 allocator.
func NeedsRange(feature string, terms nodeext.Terms) error {
	return fmt.Errorf("%w: %s need an IPv4 range in %s", ErrUnsupported, feature, terms.Of(nodeext.TermRange))
}

// An Intent is a reason to change a record. It holds everything that the decision depends on.
type Intent interface {
	apply(Record) (Record, error)
}

// A Fact is an Intent that reports a past event. It is never undone, and it takes effect
// even if the disk is full.
type Fact interface {
	Intent
	isFact()
}

// Next returns the record that follows from an intent, or r and the reason for a refusal. If there is
// no record yet, r has only its ID.
func Next(r Record, intent Intent) (Record, error) {
	next, err := intent.apply(r)
	if err != nil {
		return r, err
	}

	// Any list replaces the lost lists, because a user has decided about the workload again.
	if next.Restricted() {
		next.RulesLost = false
	}
	return next, nil
}

// Unplug removes the device of a workload, even if a hypervisor holds it.
type Unplug struct {
	// Park says that the record is going to stay. Its namespace may live on, and must then not count
	// as having lost its interface.
	Park bool
}

func (u Unplug) apply(r Record) (Record, error) {
	switch r.Phase {
	case Absent:
		return r, fmt.Errorf("%s is %w", r.ID, ErrNotAttached)
	case Incoming, Closed, Departed:
		return r.left(Departed), nil
	}

	r.Phase = Unplugged
	if u.Park {
		r.Health = nodeext.Exited
	}
	return r, nil
}

// Delete ends a record that has no device.
type Delete struct {
	// KeepAddresses says that another program frees the addresses, as Docker does.
	KeepAddresses bool
}

func (Delete) apply(r Record) (Record, error) {
	if r.Phase.HasDevice() || r.Phase == Pending {
		return r, fmt.Errorf("delete %s: it still has the device %s", r.ID, r.Port)
	}
	return Record{ID: r.ID}, nil
}

// Observe reports the state of a workload's device and of its named network.
type Observe struct {
	Present bool
	CutOff  bool
}

func (Observe) isFact() {}

func (o Observe) apply(r Record) (Record, error) {
	r.CutOff = o.CutOff

	switch {
	case r.Phase == Running && !o.Present:
		r.Phase = Unplugged
	case r.Phase == Unplugged && o.Present:
		r.Phase = Running
	case r.Phase.HasDevice() && !o.Present:
		r = r.left(Departed)
	}
	return r, nil
}
