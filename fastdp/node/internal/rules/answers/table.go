// Package answers remembers what a workload's DNS cache may hold: the addresses of outside names, and the aliases
// that lead from one name to another. It has no clock, and does not know the workload's lists.
package answers

import (
	"container/list"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"
)

const (
	// Max limits the records of a Table. A workload could otherwise fill the host's memory.
	Max = 1024
	// MaxWithAliases replaces Max while all records are needed. The table then grows only by aliases. Names at
	// a CDN have up to about three aliases for each address, which must not reduce the names that a workload can use.
	MaxWithAliases = 4 * Max
	// maxNames limits the names that are followed back through aliases. DNAME records can form endless chains.
	maxNames = 128
)

// A Key is the statement of a record: that Name has the address Addr, or that Name is an alias of Target. With
// Subtree, the names below Name are aliases of the names below Target. Names have a trailing dot.
type Key struct {
	Name    string     `json:"name"`
	Addr    netip.Addr `json:"-"`
	Target  string     `json:"target,omitempty"`
	Subtree bool       `json:"subtree,omitempty"`
}

// A Record is a statement with the time until which the workload may rely on it.
type Record struct {
	Key
	Expires time.Time `json:"expires"`
	// Spare marks a record that only a later list could need, so that it does not displace the other records.
	Spare bool `json:"spare,omitempty"`
}

// A Table holds the records of one workload. A record that has expired stays until its place is needed, because it
// explains the connections that are still open.
//
// The zero value is an empty table. A Table is not safe for concurrent use.
type Table struct {
	order    list.List // of *Record, with the record that was given last at the back
	byKey    map[Key]*list.Element
	byAddr   map[netip.Addr][]*Record
	byTarget map[string][]*Record
	validTo  time.Time // no record expires earlier
	spares   int       // the number of spare records
	addrs    int       // the number of records with an address
}

// Add notes that the workload has been given a record. It returns the expiry that the record had before, which is
// zero for a new record. An expiry never moves back, because the workload may have several caches.
//
// If the table is full, Add removes a record and returns its key. It prefers an expired record, and then a
// spare record. Among those, it removes the record that was given the longest time ago.
func (t *Table) Add(r Record, now time.Time) (previous time.Time, evicted Key) {
	if element := t.byKey[r.Key]; element != nil {
		t.order.MoveToBack(element)
		known := element.Value.(*Record)
		previous = known.Expires
		if known.Spare && !r.Spare {
			known.Spare = false
			t.spares--
		}
		if r.Expires.After(previous) {
			known.Expires = r.Expires
		}
		return previous, Key{}
	}
	evicted = t.makeRoom(r, now)
	t.insert(r)
	return time.Time{}, evicted
}

// makeRoom evicts a record if the table cannot take r otherwise, and returns the key of that record.
func (t *Table) makeRoom(r Record, now time.Time) (evicted Key) {
	if t.Len() < Max {
		return Key{}
	}

	victim := t.victim(now)
	allNeeded := !r.Spare && !victim.Spare && victim.Expires.After(now)
	switch {
	case !allNeeded:
	case r.Addr.IsValid() && t.addrs >= Max:
		victim = t.oldestAddress()
	case t.Len() < MaxWithAliases:
		return Key{}
	}

	t.remove(victim.Key)
	return victim.Key
}

// oldestAddress returns the oldest record with an address, of which the table must have one.
func (t *Table) oldestAddress() Record {
	oldest := t.order.Front()
	for !oldest.Value.(*Record).Addr.IsValid() {
		oldest = oldest.Next()
	}
	return *oldest.Value.(*Record)
}

func (t *Table) insert(r Record) {
	if t.byKey == nil {
		t.byKey, t.byAddr, t.byTarget = map[Key]*list.Element{}, map[netip.Addr][]*Record{}, map[string][]*Record{}
	}
	t.byKey[r.Key] = t.order.PushBack(&r)
	if r.Addr.IsValid() {
		t.byAddr[r.Addr] = append(t.byAddr[r.Addr], &r)
		t.addrs++
	} else {
		t.byTarget[r.Target] = append(t.byTarget[r.Target], &r)
	}
	if r.Spare {
		t.spares++
	}
	if r.Expires.Before(t.validTo) {
		t.validTo = r.Expires
	}
}

// victim chooses the record to evict from a table that is not empty. It searches the table only if a record may
// have expired, so a stream of new names costs no search.
func (t *Table) victim(now time.Time) Record {
	if !t.validTo.After(now) {
		for r := range t.All() {
			if !r.Expires.After(now) {
				return r
			}
		}
		t.validTo = t.NextExpiry(now)
	}
	oldest := t.order.Front()
	for t.spares > 0 && !oldest.Value.(*Record).Spare {
		oldest = oldest.Next()
	}
	return *oldest.Value.(*Record)
}

func (t *Table) remove(key Key) {
	r := t.order.Remove(t.byKey[key]).(*Record)
	delete(t.byKey, key)
	if r.Spare {
		t.spares--
	}
	if key.Addr.IsValid() {
		unindex(t.byAddr, key.Addr, r)
		t.addrs--
	} else {
		unindex(t.byTarget, key.Target, r)
	}
}

func unindex[K comparable](index map[K][]*Record, key K, r *Record) {
	list := index[key]
	if len(list) == 1 {
		delete(index, key)
		return
	}
	i := slices.Index(list, r)
	index[key] = slices.Delete(list, i, i+1)
}

// RemoveAddr removes all records with an address.
func (t *Table) RemoveAddr(addr netip.Addr) {
	for len(t.byAddr[addr]) > 0 {
		t.remove(t.byAddr[addr][0].Key)
	}
}

// Len returns the number of records.
func (t *Table) Len() int { return t.order.Len() }

// All yields the records in the order in which they were last given.
func (t *Table) All() iter.Seq[Record] {
	return func(yield func(Record) bool) {
		for element := t.order.Front(); element != nil; element = element.Next() {
			if !yield(*element.Value.(*Record)) {
				return
			}
		}
	}
}

// Addrs returns the addresses of all records, including the expired records.
func (t *Table) Addrs() []netip.Addr { return slices.Collect(maps.Keys(t.byAddr)) }

// NextExpiry returns the first time after now at which a record expires, or zero.
func (t *Table) NextExpiry(now time.Time) (next time.Time) {
	for r := range t.All() {
		if r.Expires.After(now) && (next.IsZero() || r.Expires.Before(next)) {
			next = r.Expires
		}
	}
	return next
}

// NamesOf returns the names that lead to an address, directly or via aliases. It uses the records that are valid at
// the given time, or all records if that time is zero.
func (t *Table) NamesOf(addr netip.Addr, at time.Time) []string {
	var names []string
	for _, r := range t.byAddr[addr] {
		if r.Expires.After(at) {
			names = append(names, r.Name)
		}
	}
	return t.withAliases(names, at)
}

// AliasesOf is like NamesOf, but returns the names that lead to another name.
func (t *Table) AliasesOf(name string, at time.Time) []string {
	return t.withAliases([]string{name}, at)[1:]
}

// withAliases appends the names that lead to one of the given names.
func (t *Table) withAliases(names []string, at time.Time) []string {
	if len(t.byTarget) == 0 {
		return names
	}
	given := len(names)
	for i := 0; i < len(names); i++ {
		for alias := range t.directAliases(names[i], at) {
			if len(names)-given == maxNames {
				return names
			}
			if !slices.Contains(names, alias) {
				names = append(names, alias)
			}
		}
	}
	return names
}

// directAliases yields the names that a single record maps to name.
func (t *Table) directAliases(name string, at time.Time) iter.Seq[string] {
	return func(yield func(string) bool) {
		for target := name; target != ""; _, target, _ = strings.Cut(target, ".") {
			prefix := name[:len(name)-len(target)]
			for _, r := range t.byTarget[target] {
				if r.Subtree == (prefix != "") && r.Expires.After(at) && !yield(prefix+r.Name) {
					return
				}
			}
		}
	}
}
