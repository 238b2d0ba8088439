package nft

import (
	"errors"
	"slices"

	"github.com/google/nftables"

	"github.com/overweave/overweave/internal/kernel/repair"
)

// A Group is a set of tables in one network namespace that can change in a single transaction. The kernel then
// validates and commits once, and no packet sees only some of the changes.
type Group struct{ tables []*Table }

// Keep is like the function [Keep], and adds the table to the group.
func (g *Group) Keep(loop *repair.Loop, s Spec) *Owner {
	o := Keep(loop, s)
	o.table.group = g
	g.tables = append(g.tables, o.table)
	return o
}

// hasPort reports whether one of the tables uses the netlink socket with a port ID. g may be nil.
func (g *Group) hasPort(port uint32) bool {
	return g != nil && slices.ContainsFunc(g.tables, func(t *Table) bool { return t.conn.port.Load() == port })
}

// An Edit is the argument of [Owner.Change] for one table. Without Fill, it stands for [Owner.Apply].
type Edit struct {
	Owner *Owner
	Fill  func(*Batch)
}

// ChangeAll makes the edits in their order, and normally in one transaction. A table that is missing or damaged, or
// whose edit has no Fill, needs a transaction of its own. The Owners must belong to one [Group], and the caller must
// hold their locks.
func ChangeAll(edits ...Edit) (err error) {
	var together []Edit
	for _, e := range edits {
		e.Owner.verify()
		if e.Owner.state == present && e.Fill != nil {
			together = append(together, e)
			continue
		}
		err = errors.Join(err, changeTogether(together), e.Owner.apply())
		together = nil
	}
	return errors.Join(err, changeTogether(together))
}

// changeTogether edits tables that are believed to be intact, and rewrites them if that fails.
func changeTogether(edits []Edit) (err error) {
	if len(edits) == 0 || update(edits) == nil {
		return nil
	}
	for _, e := range edits {
		e.Owner.damaged() // another program has changed a table, and the notification is on its way
	}
	for _, e := range edits {
		err = errors.Join(err, e.Owner.apply())
	}
	return err
}

// update is like [Table.Update] for several tables. It uses the connection of the first table.
func update(edits []Edit) error {
	for _, e := range edits[1:] {
		e.Owner.table.mu.Lock()
		defer e.Owner.table.mu.Unlock()
	}
	first := edits[0].Owner.table
	return first.do(func(c *nftables.Conn) error {
		batches := map[*Table]*Batch{}
		for _, e := range edits {
			t := e.Owner.table
			b := newBatch(c, first.conn.socket, t.id, t.written)
			t.written = nil
			batches[t] = b
			e.Fill(b)
			if err := b.finish(); err != nil {
				return err
			}
		}
		for t, b := range batches {
			if err := b.commit(); err != nil { // the first call sends all batches
				return err
			}
			t.written = b.contents
		}
		return nil
	})
}
