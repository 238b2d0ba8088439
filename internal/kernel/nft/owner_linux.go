package nft

import (
	"context"
	"errors"
	"sync"

	"github.com/google/nftables"

	"github.com/overweave/overweave/internal/kernel/repair"
)

// A Spec describes the table of an [Owner].
type Spec struct {
	Family nftables.TableFamily
	Name   string
	NetNS  int // as in [NewTable]

	// Replace makes Apply use [Table.Replace] instead of [Table.Sync]. A table whose sets come and go needs it, because
	// Sync does not find the surplus sets of a previous run.
	Replace bool

	// Lock guards the Owner, and the state that Describe reads.
	Lock sync.Locker
	// Describe adds the wanted contents to a batch. If it adds no chain, the table is removed.
	Describe func(*Batch)
	// Changed, if not nil, is called with Lock held after rules were added, removed or restored, for example
	// to schedule a review of the open connections. restored says that another program had changed the table.
	Changed func(d Difference, restored bool)
	// Damaged, if not nil, is called with Lock held once for each foreign change, before the table is restored.
	// That is the last chance to read the table's counters.
	Damaged func()
}

// An Owner keeps a table in the state that its Spec describes. The caller of its methods must hold
// Spec.Lock.
type Owner struct {
	spec  Spec
	table *Table
	poke  func()

	state    ownerState
	restored bool  // a foreign change was undone, and has not been reported to the loop
	err      error // of the last write
}

type ownerState uint8

const (
	unloaded ownerState = iota // before the first Apply
	stale                      // the kernel's table differs from the description
	present
	absent
)

var familyNames = map[nftables.TableFamily]string{
	nftables.TableFamilyINet: "inet", nftables.TableFamilyIPv4: "ip", nftables.TableFamilyIPv6: "ip6", nftables.TableFamilyBridge: "bridge",
}

// Keep returns an Owner, and adds a task to a loop that is not running yet. The loop restores the table as
// soon as another program changes it, retries failed changes, and reports both.
//
// The table of a previous run stays untouched until the first call of Apply or Change.
func Keep(loop *repair.Loop, s Spec) *Owner {
	o := &Owner{spec: s, table: NewTable(s.Family, s.Name, s.NetNS), poke: loop.Poke}
	loop.Watch(o.table.Watch)
	loop.Add("nftables table "+familyNames[s.Family]+" "+s.Name, o.repair)
	return o
}

// Apply makes the kernel's table match the description. The error wraps [errors.ErrUnsupported] if the
// kernel has no nftables.
func (o *Owner) Apply() error {
	o.verify()
	return o.apply()
}

// Change is a cheaper Apply for a small change of the description. edit turns the old contents into the new
// contents, and must leave the table with a chain. Spec.Changed is not called for the edit.
func (o *Owner) Change(edit func(*Batch)) error { return ChangeAll(Edit{o, edit}) }

// Err returns the error of the last attempt to write the table.
func (o *Owner) Err() error { return o.err }

// Elements returns the elements of a set in the kernel, with their counters.
func (o *Owner) Elements(set string) ([]nftables.SetElement, error) { return o.table.Elements(set) }

// Rules returns the rules of a chain in the kernel, with their counters.
func (o *Owner) Rules(chain string) ([]*nftables.Rule, error) { return o.table.Rules(chain) }

// apply writes the table, and leaves retries and reports to the loop.
func (o *Owner) apply() error {
	o.write()
	if o.err != nil || o.restored {
		o.poke()
	}
	return o.err
}

// verify notices foreign changes. While the loop runs, it makes requests only after a notification.
func (o *Owner) verify() {
	switch {
	case o.state == present && o.table.Check() != nil:
		o.restored = true
		o.damaged()
	case o.state == absent && o.table.touched.Swap(false): // a saved ruleset may have brought the table back
		o.state = stale
	}
}

func (o *Owner) damaged() {
	o.state = stale
	if o.spec.Damaged != nil {
		o.spec.Damaged()
	}
}

func (o *Owner) write() {
	plan, err := o.table.plan(o.spec.Describe)
	var d Difference
	next := absent
	switch {
	case err != nil:
	case len(plan.contents.chains) > 0 && o.spec.Replace:
		next = present
		d.Replaced = true
		err = o.table.replace(plan, o.spec.Describe)
	case len(plan.contents.chains) > 0:
		next = present
		d, err = o.table.sync(plan, o.spec.Describe)
	case o.state != absent:
		d.Removed, err = o.table.Remove()
	}
	o.err = err
	if err != nil {
		o.state = stale
		return
	}
	// A table that was found intact counts as changed too. The previous run may have ended right after
	// writing it, or only its set elements were damaged.
	changed := next == present && o.state != present || d.Replaced || len(d.Added)+d.Removed > 0
	o.state = next
	if changed && o.spec.Changed != nil {
		o.spec.Changed(d, o.restored)
	}
}

// repair is the task of the loop. A kernel that cannot have the table is no fault, because the caller
// of Apply has received that error and has decided to go on.
func (o *Owner) repair(context.Context) (repairs []string, err error) {
	o.spec.Lock.Lock()
	defer o.spec.Lock.Unlock()
	o.verify()
	if o.state == stale {
		o.write()
	}
	switch {
	case errors.Is(o.err, errors.ErrUnsupported):
		return nil, nil
	case o.err == nil && o.restored:
		o.restored = false
		return []string{"rules restored"}, nil
	}
	return nil, o.err
}
