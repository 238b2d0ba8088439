package conntrack

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// Ended holds the connections that one rule set has ended, and provides the rules that stop their packets. It is
// safe for concurrent use.
//
// Deleting a conntrack entry would not end its connection, because the server's next packet would create a new entry
// with the ends swapped, which the rules may well allow. Nor does an entry have a field that we could rely on: other
// programs overwrite the mark and the labels, and older entries have no room for labels. The IDs of the entries are
// therefore listed in a set in the rule set's own table. An ID that a later connection happens to reuse does no harm,
// because the first allowed packet from a client removes the ID.
type Ended struct {
	mark    Mark
	tables  []*nft.Table
	hasSets func() bool

	mu     sync.Mutex
	listed map[uint32]bool // as of the last review; the next review restores them if the set has been lost
}

const (
	endedSet = "ended"
	// sentinel is an ID that is added together with all other IDs. If it is missing, the set has been recreated.
	// Otherwise a missing ID means that the rules have reopened the connection.
	sentinel = 0
)

// NewEnded returns the Ended of a rule set whose tables, of the inet family, have the given names. It does not
// touch the kernel. netNS is as in [Dump].
func NewEnded(netNS int, mark Mark, tables ...string) *Ended {
	e := &Ended{mark: mark, hasSets: sync.OnceValue(nft.HasConnectionSets), listed: map[uint32]bool{}}
	for _, name := range tables {
		e.tables = append(e.tables, nft.NewTable(nftables.TableFamilyINet, name, netNS))
	}
	return e
}

// Stop adds a rule to a base chain that stops the packets of ended connections. A packet from a client takes a
// chain to which judge adds the rules for new connections. If the packet returns from those rules, its connection
// is reopened, and the packet continues in the base chain.
//
// A table that has been restored has an empty set until the next [Review].
func (e *Ended) Stop(b *nft.Batch, base string, judge func(chain string)) {
	known, ended := "known-"+base, "ended-"+base
	mark := binary.NativeEndian.AppendUint32(nil, uint32(e.mark))
	b.Chain(ended)
	b.Rule(ended, nft.Reply(), nft.Drop())
	b.Rule(ended, nft.InState(expr.CtStateBitRELATED), nft.Drop()) // an ICMP error must not reopen the connection
	judge(ended)
	b.Rule(ended, nft.ConnectionMark.Is(mark...), nft.ClearConnectionMark())
	// Another program may have copied our mark to the packet, and would copy it back to the connection.
	b.Rule(ended, nft.Mark.Is(mark...), nft.SetMeta(expr.MetaKeyMARK, nft.Value(0, 0, 0, 0)))

	// The rules for a new set arrive late, so they cannot be in the base chain.
	b.Chain(known)
	b.Rule(known, nft.ConnectionMark.Is(mark...), nft.Goto(ended))
	if e.hasSets() {
		b.ConnectionSet(endedSet)
		b.Rule(known, nft.In(endedSet, nft.ConnectionID), nft.Goto(ended))
		b.Rule(ended, nft.Forget(endedSet, nft.ConnectionID))
	}
	b.Rule(base, nft.Jump(known))
}

// read starts the changes of a review. It must precede the dump, so that a listed ID without an entry has expired.
func (e *Ended) read() (endedEdit, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	edit := endedEdit{mark: e.mark, onlyMarks: !e.hasSets(), listed: map[uint32]bool{}, add: map[uint32]bool{}}
	if edit.onlyMarks {
		return edit, nil
	}
	intact := false
	for _, table := range e.tables {
		ids, err := table.ConnectionIDs(endedSet)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return edit, fmt.Errorf("list the ended connections: %w", err)
		}
		intact = intact || slices.Contains(ids, sentinel)
		edit.incomplete = edit.incomplete || !slices.Contains(ids, sentinel)
		for _, id := range ids {
			edit.listed[id] = true
		}
	}
	if !intact {
		maps.Copy(edit.listed, e.listed)
	}
	delete(edit.listed, sentinel)
	e.listed, edit.remove = maps.Clone(edit.listed), maps.Clone(edit.listed)
	return edit, nil
}

// write changes the sets after a review. A table that is missing is skipped, because another review follows its return.
func (e *Ended) write(edit *endedEdit) error {
	if edit.onlyMarks || len(edit.add)+len(edit.remove) == 0 {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.Copy(e.listed, edit.add)
	maps.DeleteFunc(e.listed, func(id uint32, _ bool) bool { return edit.remove[id] })
	add, remove := slices.Collect(maps.Keys(edit.add)), slices.Collect(maps.Keys(edit.remove))
	if edit.incomplete {
		add = append(add, sentinel)
	}
	for _, table := range e.tables {
		err := table.ChangeConnectionIDs(endedSet, add, remove)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("end connections: %w", err)
		}
	}
	return nil
}
