package nft

import (
	"context"
	"sync"

	"github.com/google/nftables"

	"github.com/overweave/overweave/internal/host/repair"
)

// A Spec describes the table of an [Owner].
type Spec struct {
	Family nftables.TableFamily
	Name   string
	NetNS  int // as in [NewTable]

	// Lock guards the Owner, and the state that Describe reads.
	Lock sync.Locker
	// Describe adds the wanted contents to a batch. If it adds no chain, the table is removed.
	Describe func(*Batch)
	// Written, if not nil, is called after rules were added, removed or restored, for example to end the
	// connections that contradict the rules. It is called again until it succeeds.
	Written func() error
}

// An Owner keeps a table in the state that its Spec describes. The caller of its methods must hold
// Spec.Lock.
type Owner struct {
	spec  Spec
	table *Table
	poke  func()

	state    ownerState
	restored bool // a foreign change was undone, and has not been reported to the loop
	pending  bool // Spec.Written is due
}

type ownerState uint8

const (
	unloaded ownerState = iota // before the first Apply
	stale                      // the kernel's table differs from the description
	present
	absent
)

// Keep returns an Owner, and adds a task to a loop that is not running yet. The loop restores the table as
// soon as another program changes it, retries failed changes, and reports both.
//
// The table of a previous run stays untouched until the first call of Apply or Change.
func Keep(loop *repair.Loop, s Spec) *Owner {
	o := &Owner{spec: s, table: NewTable(s.Family, s.Name, s.NetNS), poke: loop.Poke}
	loop.Watch(o.table.Watch)
	loop.Add("nftables table "+s.Name, o.repair)
	return o
}

// Apply makes the kernel's table match the description. The error wraps [errors.ErrUnsupported] if the
// kernel has no nftables.
func (o *Owner) Apply() error {
	o.verify()
	return o.finish(o.write())
}

// Change is a cheaper Apply for a small change of the description. edit turns the old contents into the new
// contents, and must leave the table with a chain. It does not cause a call of Spec.Written.
func (o *Owner) Change(edit func(*Batch)) error {
	if o.verify(); o.state == present {
		if o.table.Update(edit) == nil {
			return nil
		}
		o.state = stale // another program has changed the table, and the notification is on its way
	}
	return o.finish(o.write())
}

// verify notices foreign changes. While the loop runs, it makes requests only after a notification.
func (o *Owner) verify() {
	switch {
	case o.state == present && o.table.Check() != nil:
		o.state, o.restored = stale, true
	case o.state == absent && o.table.touched.Swap(false): // a saved ruleset may have brought the table back
		o.state = stale
	}
}

func (o *Owner) write() error {
	plan, err := o.table.plan(o.spec.Describe)
	var d Difference
	next := absent
	switch {
	case err != nil:
	case len(plan.contents.chains) > 0:
		next = present
		d, err = o.table.sync(plan, o.spec.Describe)
	case o.state != absent:
		d.Removed, err = o.table.Remove()
	}
	if err != nil {
		o.state = stale
		return err
	}
	uncertain := next == present && o.state != present // a previous run may have ended before it called Written
	o.state, o.pending = next, o.pending || uncertain || d.Replaced || len(d.Added)+d.Removed > 0
	return nil
}

// finish completes a write, and leaves failures and reports to the loop.
func (o *Owner) finish(err error) error {
	if err != nil || o.notify() != nil || o.restored {
		o.poke()
	}
	return err
}

func (o *Owner) notify() (err error) {
	if o.pending && o.spec.Written != nil {
		err = o.spec.Written()
	}
	o.pending = err != nil
	return err
}

func (o *Owner) repair(context.Context) (repairs []string, err error) {
	o.spec.Lock.Lock()
	defer o.spec.Lock.Unlock()
	if o.verify(); o.state == stale {
		if err := o.write(); err != nil {
			return nil, err
		}
	}
	if o.restored {
		o.restored, repairs = false, []string{"rules restored"}
	}
	return repairs, o.notify()
}
