package nft

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/google/nftables"
)

// A Table is an nftables table that no other program should change. It stays in effect after the
// process exits. A Table is safe for concurrent use, and holds a socket only while Watch runs.
type Table struct {
	id         *nftables.Table
	group      *Group      // nil if the table has no group
	touched    atomic.Bool // Watch has seen a foreign change since the last comparison
	subscribed atomic.Bool // Watch receives notifications, so touched can be trusted

	mu       sync.Mutex
	conn     conn
	watching bool      // Watch runs, so conn stays open
	written  *contents // what the kernel should have; nil before the first write and after an error
}

// NewTable returns a Table without touching the kernel. netns is a file descriptor for the network
// namespace, or 0 for the calling thread's namespace.
func NewTable(family nftables.TableFamily, name string, netns int) *Table {
	return &Table{id: &nftables.Table{Family: family, Name: Identifier(name)}, conn: conn{netns: netns}}
}

// Identifier escapes the characters that nft cannot parse in the name of a table, chain or set. The
// name must start with a letter.
func Identifier(name string) string {
	var b strings.Builder
	for _, c := range []byte(name) {
		if 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.IndexByte("-_.", c) >= 0 {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "/%02x", c) // device names cannot contain a slash, so the result is unique
		}
	}
	return b.String()
}

// do runs f like [Do].
func (t *Table) do(f func(*nftables.Conn) error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.watching {
		defer t.conn.close()
	}
	if err := t.conn.do(f); err != nil {
		return fmt.Errorf("nftables table %s: %w", t.id.Name, err)
	}
	return nil
}

// plan returns the batch that fill describes, without sending it.
func (t *Table) plan(fill func(*Batch)) (*Batch, error) {
	plan := newBatch(&nftables.Conn{}, nil, t.id, newContents())
	fill(plan)
	return plan, plan.finish()
}

// Update changes the table in one transaction. After an error the kernel's table is unchanged, and
// Check fails until the table has been replaced.
func (t *Table) Update(fill func(*Batch)) error {
	return t.do(func(c *nftables.Conn) error {
		if t.written == nil {
			defer func() { t.written = nil }()
			return t.commit(c, newContents(), fill)
		}
		return t.commit(c, t.written, fill)
	})
}

// commit applies a batch to the kernel and to base.
func (t *Table) commit(c *nftables.Conn, base *contents, fill func(*Batch)) error {
	t.written = nil
	b := newBatch(c, t.conn.socket, t.id, base)
	fill(b)
	if err := b.finish(); err != nil {
		return err
	}
	if err := b.commit(); err != nil {
		return err
	}
	t.written = base
	return nil
}

// commit commits the changes that are queued on the batch's connection, and then the batch's late rules.
func (b *Batch) commit() error {
	if err := b.conn.Flush(); err != nil {
		return err
	}
	if len(b.late.requests) == 0 {
		return nil
	}
	return transact(b.socket, b.late.requests...)
}

// Sync has the same result as Replace. If possible, it only adds and deletes regular chains and set
// elements, so that counters keep their values. The first call compares with the kernel's table, which
// an earlier process may have written. Later calls rely on Check to find foreign changes.
func (t *Table) Sync(fill func(*Batch)) (d Difference, err error) {
	plan, err := t.plan(fill)
	if err != nil {
		return d, err
	}
	return t.sync(plan, fill)
}

func (t *Table) sync(plan *Batch, fill func(*Batch)) (d Difference, err error) {
	compared := false
	err = t.do(func(c *nftables.Conn) (err error) {
		have := t.written
		if have == nil {
			if have, err = t.read(c, plan.contents); err != nil {
				return err
			}
		}
		d, compared = have.difference(plan.contents), true
		if d.Replaced {
			return nil
		}
		return t.commit(c, have, func(b *Batch) { b.reconcile(plan) })
	})
	// The changes fail if another program has deleted an element or redefined a set meanwhile.
	d.Replaced = compared && (d.Replaced || err != nil)
	if d.Replaced {
		err = t.replace(plan, fill)
	}
	return d, err
}

// Refill replaces the elements of some sets in one transaction, which restarts their timeouts. It fails if a set is
// missing. Afterwards Check fails until the table has been written again.
func (t *Table) Refill(sets map[string][]nftables.SetElement) error {
	return t.do(func(c *nftables.Conn) error {
		t.written = nil
		for name, list := range sets {
			set := &nftables.Set{Table: t.id, Name: name}
			c.FlushSet(set)
			for part := range slices.Chunk(list, elementsPerMessage) {
				if err := c.SetAddElements(set, part); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// Check returns an error if the kernel's table differs from what was written. It compares chains,
// rules and set elements. Once Watch has subscribed, Check reads the table only after a foreign change.
func (t *Table) Check() error {
	return t.do(func(c *nftables.Conn) error {
		want := t.written
		if want == nil {
			return errors.New("needs to be replaced")
		}

		// Watch sets these flags in the opposite order, so the table is always read once more
		// after the subscription. That finds the changes that came before it.
		subscribed := t.subscribed.Load()
		touched := t.touched.Swap(false)
		if subscribed && !touched {
			return nil
		}

		have, err := t.read(c, want)
		if err == nil {
			err = have.compare(want)
		}
		if err != nil {
			t.written = nil
		}
		return err
	})
}

// Remove removes the table, and reports how many rules it had. It succeeds if there is no table, also
// on kernels that cannot have one.
func (t *Table) Remove() (rules int, err error) {
	err = t.do(func(c *nftables.Conn) error {
		t.written = nil
		have, err := t.read(c, newContents())
		if err == nil && have.exists {
			rules = have.difference(newContents()).Removed
			c.DelTable(c.AddTable(t.id))
		}
		return err
	})
	if errors.Is(err, errors.ErrUnsupported) {
		return 0, nil
	}
	return rules, err
}

// Chains returns the names of the chains in the kernel. A missing table has none.
func (t *Table) Chains() (names []string, err error) {
	err = t.do(func(c *nftables.Conn) error {
		list, err := chainsOf(c, t.id)
		for _, chain := range list {
			names = append(names, chain.Name)
		}
		return err
	})
	return names, err
}

// Rules returns the rules of a chain in the kernel, with their counters.
func (t *Table) Rules(chain string) (list []*nftables.Rule, err error) {
	err = t.do(func(c *nftables.Conn) (err error) {
		list, err = c.GetRules(t.id, &nftables.Chain{Name: chain})
		return err
	})
	return list, err
}

// Elements returns the elements of a set in the kernel, with their counters.
func (t *Table) Elements(set string) (list []nftables.SetElement, err error) {
	err = t.do(func(c *nftables.Conn) (err error) {
		list, err = c.GetSetElements(&nftables.Set{Table: t.id, Name: set})
		return err
	})
	return list, err
}

func chainsOf(c *nftables.Conn, table *nftables.Table) ([]*nftables.Chain, error) {
	list, err := c.ListChainsOfTableFamily(table.Family)
	return slices.DeleteFunc(list, func(chain *nftables.Chain) bool { return chain.Table.Name != table.Name }), err
}
