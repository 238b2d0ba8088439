package nft

import (
	"bytes"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// A RuleID is a hash of a rule's chain and expressions, which is stored in the rule's user data.
//
// Comparing the expressions themselves would be fragile, because the kernel normalizes them. nft
// neither prints nor preserves this user data, so a rule has no ID if another program has added it,
// replaced it or loaded it from a file.
type RuleID string

// idAttribute is the type of the user data. libnftnl numbers its own types from 0.
const idAttribute userdata.Type = 0x80

// identify stores the ID in a rule and returns it.
func identify(r *nftables.Rule) (RuleID, error) {
	hash := fnv.New64a()
	hash.Write([]byte(r.Chain.Name))
	for _, e := range r.Exprs {
		data, err := marshal(r.Table.Family, e)
		if err != nil {
			return "", err
		}
		hash.Write(data)
	}
	r.UserData = userdata.Append(nil, idAttribute, hash.Sum(nil))
	return RuleID(r.UserData), nil
}

// contents describes a table in enough detail to notice changes.
type contents struct {
	exists  bool // false for a missing table in the kernel
	chains  map[string]chain
	sets    map[string]elements
	dynamic map[string]bool // the sets whose elements are left out
	fault   error           // why the kernel's table cannot be right, whatever its chains and sets are
}

func newContents() *contents {
	return &contents{exists: true, chains: map[string]chain{}, sets: map[string]elements{}, dynamic: map[string]bool{}}
}

type chain struct {
	hook  string // empty for a regular chain
	rules []RuleID
}

func hookOf(c *nftables.Chain) string {
	if c.Hooknum == nil || c.Priority == nil {
		return ""
	}
	return fmt.Sprintln(c.Type, *c.Hooknum, *c.Priority, c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop)
}

// elements holds the elements of a set by their keys.
type elements map[string]*nftables.SetElement

func keyOf(e nftables.SetElement) string { return string(e.Key) + string(e.KeyEnd) }

func (s elements) add(list []nftables.SetElement) {
	for i := range list {
		s[keyOf(list[i])] = &list[i]
	}
}

// without returns the elements that are missing in other, or have a different value there.
func (s elements) without(other elements) (list []nftables.SetElement) {
	for key, e := range s {
		if o := other[key]; o == nil || !sameValue(e, o) {
			list = append(list, *e)
		}
	}
	return list
}

// sameValue compares the values of two elements of a map. The library returns a verdict undecoded,
// as netlink attributes in Val, so a verdict is recognized by the name of its chain.
func sameValue(a, b *nftables.SetElement) bool {
	switch {
	case a.VerdictData != nil && b.VerdictData != nil:
		return *a.VerdictData == *b.VerdictData
	case a.VerdictData != nil:
		return a.VerdictData.Chain == "" || bytes.Contains(b.Val, append([]byte(a.VerdictData.Chain), 0))
	case b.VerdictData != nil:
		return sameValue(b, a)
	}
	return bytes.Equal(a.Val, b.Val)
}

// read reads a table from the kernel. It reads the sets that want has, unless the chains conflict with want.
func (t *Table) read(c *nftables.Conn, want *contents) (*contents, error) {
	have, table := newContents(), t.id
	tables, err := c.ListTablesOfFamily(table.Family)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(tables, func(found *nftables.Table) bool { return found.Name == table.Name })
	if i < 0 {
		have.exists, have.fault = false, errors.New("the table is missing")
		return have, nil
	}
	if tables[i].Flags != 0 {
		have.fault = errors.New("the table is dormant")
	}
	chains, err := chainsOf(c, table)
	if err != nil {
		return nil, err
	}
	rules, err := t.ruleIDs()
	if err != nil {
		return nil, err
	}
	for _, ch := range chains {
		have.chains[ch.Name] = chain{hook: hookOf(ch), rules: rules[ch.Name]}
	}
	if have.conflict(want) != nil {
		return have, nil
	}
	for set := range want.sets {
		if want.dynamic[set] { // it exists, because the rules refer to it
			have.sets[set], have.dynamic[set] = elements{}, true
		} else if have.fault = have.readSet(c, table, set); have.fault != nil {
			break
		}
	}
	return have, nil
}

// ruleIDs returns the IDs of the kernel's rules by chain. The library would need a request for each chain,
// and cannot decode every rule.
func (t *Table) ruleIDs() (map[string][]RuleID, error) {
	header := []byte{byte(t.id.Family), unix.NFNETLINK_V0, 0, 0}
	list, err := nlmsg.Request(t.conn.socket, unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETRULE, netlink.Dump, header, text(unix.NFTA_RULE_TABLE, t.id.Name))
	ids := map[string][]RuleID{}
	for _, m := range list {
		attrs := nlmsg.After(headerSize, m.Data)
		chain := attrs.Get(unix.NFTA_RULE_CHAIN).Text()
		ids[chain] = append(ids[chain], RuleID(attrs.Get(unix.NFTA_RULE_USERDATA)))
	}
	return ids, err
}

// readSet adds a set of the kernel to c.
func (c *contents) readSet(conn *nftables.Conn, table *nftables.Table, name string) error {
	list, err := conn.GetSetElements(&nftables.Set{Table: table, Name: name})
	if err != nil {
		return fmt.Errorf("read set %s: %w", name, err)
	}
	c.sets[name] = elements{}
	c.sets[name].add(list)
	return nil
}

// compare returns an error that describes a difference between c and want.
func (c *contents) compare(want *contents) error {
	if err := c.conflict(want); err != nil {
		return err
	}
	if !sameKeys(c.chains, want.chains) {
		return errors.New("a chain was added or deleted")
	}
	for name, wanted := range want.sets {
		if len(c.sets[name]) != len(wanted) || len(wanted.without(c.sets[name])) > 0 {
			return fmt.Errorf("the elements of set %s have changed", name)
		}
	}
	return nil
}

// conflict returns an error if adding and deleting regular chains cannot turn c's chains into want's.
func (c *contents) conflict(want *contents) error {
	if c.fault != nil {
		return c.fault
	}
	for _, chains := range []map[string]chain{c.chains, want.chains} {
		for name := range chains {
			have, exists := c.chains[name]
			wanted, needed := want.chains[name]
			if have.hook != wanted.hook || exists && needed && !slices.Equal(have.rules, wanted.rules) {
				return fmt.Errorf("chain %s has changed", name)
			}
		}
	}
	return nil
}

func sameKeys[V any](a, b map[string]V) bool {
	return maps.EqualFunc(a, b, func(_, _ V) bool { return true })
}

// A Difference describes what [Table.Sync] has changed, apart from set elements.
type Difference struct {
	Replaced bool     // all rules were replaced, or the table was created
	Added    []RuleID // the rules that were missing
	Removed  int      // the number of unwanted rules
}

func (c *contents) difference(want *contents) (d Difference) {
	d.Replaced = c.conflict(want) != nil || !sameKeys(c.sets, want.sets)
	surplus := map[RuleID]int{}
	for _, ch := range c.chains {
		d.Removed += len(ch.rules)
		for _, id := range ch.rules {
			surplus[id]++
		}
	}
	for _, name := range slices.Sorted(maps.Keys(want.chains)) {
		for _, id := range want.chains[name].rules {
			if surplus[id]--; surplus[id] < 0 {
				d.Added = append(d.Added, id)
			} else {
				d.Removed--
			}
		}
	}
	return d
}
