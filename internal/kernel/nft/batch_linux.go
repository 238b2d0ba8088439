package nft

import (
	"errors"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/mdlayher/netlink"
)

// elementsPerMessage keeps a list of set elements below the 64 KiB limit of a netlink attribute.
const elementsPerMessage = 500

// rulesPerPiece keeps the acknowledgements of a transaction within a socket's default buffer.
const rulesPerPiece = 32

// A Batch collects the changes of one transaction. A chain or set must be added before a rule refers
// to it. Elements may be given in any order: deletions take effect before additions.
type Batch struct {
	conn           *nftables.Conn
	socket         *netlink.Conn // of conn; nil for a plan, which is never sent
	table          *nftables.Table
	rules          []*nftables.Rule
	late           secondTransaction
	kept           map[string]elements              // the sets that the table had before a replacement
	contents       *contents                        // of the table after the changes so far
	added, deleted map[string][]nftables.SetElement // by set, not yet queued
	piecemeal      bool                             // the changes need not be atomic; see Uint64Set
	err            error
}

func newBatch(c *nftables.Conn, socket *netlink.Conn, table *nftables.Table, base *contents) *Batch {
	return &Batch{
		conn: c, socket: socket, table: table, contents: base,
		added: map[string][]nftables.SetElement{}, deleted: map[string][]nftables.SetElement{},
	}
}

func (b *Batch) chain(name string) *nftables.Chain {
	return &nftables.Chain{Table: b.table, Name: name}
}

func (b *Batch) set(name string) *nftables.Set { return &nftables.Set{Table: b.table, Name: name} }

// Chain adds a regular chain, unless it exists.
func (b *Batch) Chain(name string) { b.addChain(b.chain(name)) }

// HasChain reports whether the table has a chain after the changes so far.
func (b *Batch) HasChain(name string) bool {
	_, exists := b.contents.chains[name]
	return exists
}

// BaseChain adds a chain that a netfilter hook calls. Its policy is to accept.
func (b *Batch) BaseChain(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority nftables.ChainPriority) {
	b.addChain(&nftables.Chain{Table: b.table, Name: name, Type: kind, Hooknum: hook, Priority: &priority})
}

func (b *Batch) addChain(c *nftables.Chain) {
	b.conn.AddChain(c)
	if _, exists := b.contents.chains[c.Name]; !exists {
		b.contents.chains[c.Name] = chain{hook: hookOf(c)}
	}
}

// FlushChain deletes the rules of a chain.
func (b *Batch) FlushChain(name string) {
	b.conn.FlushChain(b.chain(name))
	if c, known := b.contents.chains[name]; known {
		b.contents.chains[name] = chain{hook: c.hook}
	}
}

// DeleteChain deletes a chain with its rules. Delete the elements and rules that jump to it first.
func (b *Batch) DeleteChain(name string) {
	b.queueDeleted()
	b.conn.FlushChain(b.chain(name))
	b.conn.DelChain(b.chain(name))
	delete(b.contents.chains, name)
}

// Rule appends a rule to a chain, and returns the ID by which a [Difference] refers to the rule.
//
// A rule that tests an IPsec request ID, or that uses a new [Batch.ConnectionSet], follows in a
// second transaction, together with the rest of its chain. The chain must be usable without those rules for a moment.
func (b *Batch) Rule(chain string, parts ...Expr) RuleID {
	rule := &nftables.Rule{Table: b.table, Chain: b.chain(chain), Exprs: slices.Concat(parts...)}
	id, err := identify(rule)
	b.err = errors.Join(b.err, err)
	if b.late.needs(rule) {
		b.err = errors.Join(b.err, b.late.addRule(rule))
	} else {
		b.conn.AddRule(rule)
	}
	b.rules = append(b.rules, rule)
	if len(b.rules)%rulesPerPiece == 0 {
		b.commitPiece()
	}
	c := b.contents.chains[chain]
	c.rules = append(c.rules, id)
	b.contents.chains[chain] = c
	return id
}

// Set adds an empty set or map. It fills in the field Table. The elements of a dynamic set belong to
// the rules that add them, so they are neither compared nor deleted.
func (b *Batch) Set(s nftables.Set) {
	s.Table = b.table
	if s.KeyType == nftables.TypeIFName {
		s.KeyByteOrder = binaryutil.NativeEndian // otherwise nft lists every name as ""
	}
	b.err = errors.Join(b.err, b.conn.AddSet(&s, nil))
	b.contents.sets[s.Name], b.contents.dynamic[s.Name] = elements{}, s.Dynamic
}

// DeleteSet deletes a set with its elements.
func (b *Batch) DeleteSet(name string) {
	b.queueDeleted()
	b.conn.DelSet(b.set(name))
	delete(b.contents.sets, name)
}

// Add adds an element to a set. It is not an error if the set already has the element.
func (b *Batch) Add(set string, e nftables.SetElement) { b.added[set] = append(b.added[set], e) }

// Delete deletes an element. The transaction fails if the set does not have the element.
func (b *Batch) Delete(set string, e nftables.SetElement) {
	b.deleted[set] = append(b.deleted[set], e)
}

// reconcile adds and deletes regular chains and elements, so that the table matches a plan.
func (b *Batch) reconcile(plan *Batch) {
	b.piecemeal = plan.piecemeal
	want, missing := plan.contents, map[string]bool{}
	for name := range want.chains {
		if _, exists := b.contents.chains[name]; !exists {
			missing[name] = true
			b.Chain(name)
			b.commitPiece()
		}
	}
	for _, r := range plan.rules {
		if missing[r.Chain.Name] {
			b.Rule(r.Chain.Name, r.Exprs)
		}
	}
	for set, wanted := range want.sets {
		for _, e := range wanted.without(b.contents.sets[set]) {
			b.Add(set, e)
		}
	}
	b.deleteSurplus(b.contents, want)
}

// deleteSurplus deletes the elements, sets and chains that are in have and not in want.
func (b *Batch) deleteSurplus(have, want *contents) {
	for set, existing := range have.sets {
		wanted, ok := want.sets[set]
		if !ok {
			b.DeleteSet(set)
			continue
		}
		for _, e := range existing.without(wanted) {
			b.Delete(set, nftables.SetElement{Key: e.Key, KeyEnd: e.KeyEnd})
		}
	}
	for name := range have.chains {
		if _, wanted := want.chains[name]; !wanted {
			b.DeleteChain(name)
			b.commitPiece()
		}
	}
}

// commitPiece commits the changes so far, if they need not be atomic. In a user namespace, socket buffers
// cannot grow beyond net.core.wmem_max, which is too small for a large transaction.
func (b *Batch) commitPiece() {
	if b.piecemeal && b.socket != nil && b.err == nil {
		b.err = b.conn.Flush()
	}
}

func (b *Batch) queueDeleted() {
	for set, list := range b.deleted {
		for part := range slices.Chunk(list, elementsPerMessage) {
			b.err = errors.Join(b.err, b.conn.SetDeleteElements(b.set(set), part))
			b.commitPiece()
		}
		for _, e := range list {
			delete(b.contents.sets[set], keyOf(e))
		}
	}
	clear(b.deleted)
}

// finish queues the remaining elements.
func (b *Batch) finish() error {
	b.Queue()
	return b.err
}

// Queue makes the elements that were added and deleted so far take effect before any later elements, but still in the
// same transaction.
func (b *Batch) Queue() {
	b.queueDeleted()
	for set, list := range b.added {
		if known := b.contents.sets[set]; known != nil {
			known.add(list)
		}
		if b.socket == nil {
			continue // encoding the elements of a plan would waste most of the time of Sync
		}
		for part := range slices.Chunk(list, elementsPerMessage) {
			b.err = errors.Join(b.err, b.conn.SetAddElements(b.set(set), part))
			b.commitPiece()
		}
	}
	clear(b.added)
}
