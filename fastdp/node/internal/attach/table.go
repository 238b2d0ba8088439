package attach

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/index"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// A Table holds the records, in memory and in the state file, and the locks that serialize their changes.
// It is safe for concurrent use. Its exported methods leave out the workloads that have left the host.
type Table struct {
	store *store.Store

	mu       sync.Mutex // guards the fields below; not held while a change waits
	rows     map[string]*row
	busy     map[lockKey]chan struct{} // closed when the change in progress ends
	observer func(id string)           // see Observe; may be nil
	networks func([]netip.Prefix)      // see observeNetworks; may be nil

	byPhase         index.Index[workload.Phase]
	byKind          index.Index[workload.Kind] // it lacks the containers, whose kind is zero
	byAddr          index.Index[netip.Addr]
	bySubnet        index.Index[netip.Prefix]
	byPort          index.Index[string]
	byMAC           index.Index[string]
	byNamespace     index.Index[namespace.Identity]
	byNetwork       index.Index[string] // by network ID
	byNetworkSubnet index.Index[netip.Prefix]
	byContainer     index.Index[string] // see OfContainer
	bySearchKey     index.Index[string] // see Manager.Search
	unlocated       index.Index[string] // by the path of a namespace whose identity is not known yet
}

type row struct {
	record workload.Record
	stored workload.Record // the last record passed to the store; only the holder of the ID's lock uses it

	since       time.Time // when the record entered its phase
	readdressed time.Time // when its addresses last changed, or zero if that was in a previous run
}

func newTable(s *store.Store) *Table {
	return &Table{
		store:           s,
		rows:            map[string]*row{},
		busy:            map[lockKey]chan struct{}{},
		byPhase:         index.Index[workload.Phase]{},
		byKind:          index.Index[workload.Kind]{},
		byAddr:          index.Index[netip.Addr]{},
		bySubnet:        index.Index[netip.Prefix]{},
		byPort:          index.Index[string]{},
		byMAC:           index.Index[string]{},
		byNamespace:     index.Index[namespace.Identity]{},
		byNetwork:       index.Index[string]{},
		byNetworkSubnet: index.Index[netip.Prefix]{},
		byContainer:     index.Index[string]{},
		bySearchKey:     index.Index[string]{},
		unlocated:       index.Index[string]{},
	}
}

// load fills an empty table, and stores those records that differ from the state file.
func (t *Table) load(records []workload.Record) error {
	if err := t.store.UpdateAttachments(records); err != nil {
		return fmt.Errorf("store the attachments: %w", err)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, att := range records {
		t.rows[att.ID] = &row{record: att, stored: att, since: time.Now()}
		t.reindex(att, true)
	}
	return nil
}

// A durability says when a record reaches the disk.
type durability int

const (
	writeNow   durability = iota // before the table shows it
	writeLater                   // in the background, however long the disk fails
	writeNever                   // not before the next write
)

// put replaces a locked record, or deletes it if the new record is absent. Only the steps of a change call it.
func (t *Table) put(att workload.Record, d durability) error {
	stored, err := t.write(att, d)
	if err != nil {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	r := t.rows[att.ID]
	if r == nil {
		r = new(row)
	}
	if r.record.NetworkSubnet() != att.NetworkSubnet() || r.record.Phase.Exists() != att.Phase.Exists() {
		defer t.reportNetworks()
	}

	t.reindex(r.record, false)
	delete(t.rows, att.ID)
	if att.Phase == workload.Absent {
		return nil
	}

	if att.Phase != r.record.Phase {
		r.since = time.Now()
	}
	if !slices.Equal(att.Addresses, r.record.Addresses) {
		r.readdressed = time.Now()
	}
	r.record = att
	r.stored = stored

	t.rows[att.ID] = r
	t.reindex(att, true)
	return nil
}

// write passes a record to the store if it has changed, and returns the record that the store has afterwards.
func (t *Table) write(att workload.Record, d durability) (stored workload.Record, err error) {
	stored = t.row(att.ID).stored

	switch {
	case d == writeNever:
		return stored, nil

	case att.Phase == workload.Absent && stored.Phase == workload.Absent:
	case att.Phase == workload.Absent && d == writeLater:
		t.store.DeleteAttachmentLater(att.ID)
	case att.Phase == workload.Absent:
		if err := t.store.DeleteAttachment(att.ID); err != nil {
			return stored, fmt.Errorf("delete the attachment: %w", err)
		}

	case stored.Phase != workload.Absent && store.SameEncoding(stored, att):
	case d == writeLater:
		t.store.PutAttachmentLater(att)
	default:
		if err := t.store.PutAttachments(att); err != nil {
			return stored, fmt.Errorf("store the attachment: %w", err)
		}
	}
	return att, nil
}

// reindex adds a record to the indexes, or removes it. The caller must hold t.mu.
func (t *Table) reindex(att workload.Record, member bool) {
	if att.Phase == workload.Absent {
		return
	}
	t.notify(att.ID)

	t.byPhase.Set(att.Phase, att.ID, member)
	t.byPort.Set(att.Port, att.ID, member)
	if !att.Phase.Exists() {
		return
	}

	t.indexSearchKeys(att, member)
	t.byMAC.Set(att.MAC, att.ID, member)
	t.byKind.Set(att.Kind(), att.ID, member)
	t.byNetwork.Set(att.NetworkID, att.ID, member)
	t.byNetworkSubnet.Set(att.NetworkSubnet(), att.ID, member)
	for _, addr := range att.Addresses {
		t.byAddr.Set(addr.Addr(), att.ID, member)
		t.bySubnet.Set(addr.Masked(), att.ID, member)
	}

	t.byNamespace.Set(att.Namespace, att.ID, member)
	if att.Namespace.IsZero() {
		t.unlocated.Set(att.NetNS, att.ID, member)
	}

	owner, _, _ := strings.Cut(att.ID, "/") // a further interface
	t.byContainer.Set(owner, att.ID, member)
	t.byContainer.Set(att.Container, att.ID, member)
	for _, sharer := range att.Sharers {
		t.byContainer.Set(sharer.Container, att.ID, member)
	}
}

// Observe makes the table call changed with the ID of each workload whose record or resolver may have changed.
// Call it before the node runs. The function must not block or call the table.
func (t *Table) Observe(changed func(id string)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.observer = changed
}

// observeNetworks makes the table call changed with the result of NetworkSubnets, at once and whenever that may
// have changed. A new member's network is reported before its device is connected.
func (t *Table) observeNetworks(changed func([]netip.Prefix)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.networks = changed
	t.reportNetworks()
}

// reportNetworks must be called with t.mu held.
func (t *Table) reportNetworks() {
	if t.networks != nil {
		t.networks(slices.Collect(maps.Keys(t.byNetworkSubnet)))
	}
}

// notifyMembers tells the observer about the members of a named network.
func (t *Table) notifyMembers(networkID string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, id := range t.byNetwork[networkID] {
		t.notify(id)
	}
}

// notify tells the observer about a workload. The caller must hold t.mu.
func (t *Table) notify(id string) {
	if t.observer != nil {
		t.observer(id)
	}
}
