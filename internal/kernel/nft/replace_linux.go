package nft

import (
	"slices"

	"github.com/google/nftables"
)

// Replace replaces the contents of the table, or creates the table, in one transaction. The counters of
// all rules restart at zero. It calls fill more than once.
func (t *Table) Replace(fill func(*Batch)) error {
	plan, err := t.plan(fill)
	if err != nil {
		return err
	}
	return t.replace(plan, fill)
}

// Create is a cheaper Replace for a table that does not exist. It fails if the table exists, and calls fill once.
func (t *Table) Create(fill func(*Batch)) error {
	return t.do(func(c *nftables.Conn) error { return t.create(c, fill) })
}

// create deletes nothing, because the kernel would then make the closing of the socket wait for an RCU grace period.
func (t *Table) create(c *nftables.Conn, fill func(*Batch)) error {
	c.CreateTable(t.id)
	return t.commit(c, newContents(), fill)
}

// replace rewrites the rules, and keeps the chains, sets and elements that are still wanted.
//
// Deleting and creating the table would be simpler, but is not atomic for a packet that is in flight
// during the commit. That packet can pass the new base chain before the chain has rules, and the old base
// chain after its rules or set elements are gone, so that nothing filters it.
func (t *Table) replace(plan *Batch, fill func(*Batch)) error {
	recreated := false
	recreate := func(c *nftables.Conn) error {
		recreated = true
		c.DelTable(c.AddTable(t.id)) // deleting a missing table would fail the transaction
		c.AddTable(t.id)
		return t.commit(c, newContents(), fill)
	}
	if plan.piecemeal {
		return t.do(recreate)
	}
	err := t.do(func(c *nftables.Conn) error {
		have, err := t.read(c, newContents())
		if err != nil {
			return err
		}
		if !have.exists {
			return t.create(c, fill)
		}
		if !have.reusableFor(plan.contents) {
			return recreate(c)
		}
		if err := have.readAllSets(c, t.id); err != nil {
			return err
		}
		c.FlushTable(t.id)
		return t.commit(c, newContents(), func(b *Batch) {
			b.deleteStaleRangeSets(have, plan.contents)
			b.deleteSurplus(have, plan.contents)
			b.kept = have.sets
			fill(b)
		})
	})
	if err != nil && !recreated { // for example, a set has a different type now
		return t.do(recreate)
	}
	return err
}

// deleteStaleRangeSets deletes the sets of ranges that have unwanted elements, and removes those sets from have.
// The caller declares them again. The kernel rebuilds such a set's lookup tables for every deleted element, so
// deleting 3,000 elements takes 12 s, whereas filling a new set takes 60 ms.
func (b *Batch) deleteStaleRangeSets(have, want *contents) {
	for set, existing := range have.sets {
		if stale := existing.without(want.sets[set]); len(stale) > 0 && len(stale[0].KeyEnd) > 0 {
			b.DeleteSet(set)
			delete(have.sets, set)
		}
	}
}

// reusableFor reports whether the chains and sets of c can stay for want. A rule without an ID shows that
// another program wrote the table, and that program may have declared the sets differently.
func (c *contents) reusableFor(want *contents) bool {
	for name, have := range c.chains {
		if wanted, ok := want.chains[name]; ok && wanted.hook != have.hook || slices.Contains(have.rules, "") {
			return false
		}
	}
	return c.fault == nil
}

// readAllSets adds the kernel's named sets and their elements to c.
func (c *contents) readAllSets(conn *nftables.Conn, table *nftables.Table) error {
	sets, err := conn.GetSets(table)
	if err != nil {
		return err
	}
	for _, set := range sets {
		if set.Dynamic {
			c.sets[set.Name] = elements{}
		} else if err := c.readSet(conn, table, set.Name); err != nil {
			return err
		}
	}
	return nil
}
