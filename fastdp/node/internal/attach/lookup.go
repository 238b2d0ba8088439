package attach

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/index"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// row returns a copy of the row with an ID. Without such a row, its record is absent.
func (t *Table) row(id string) row {
	t.mu.Lock()
	defer t.mu.Unlock()

	if r := t.rows[id]; r != nil {
		return *r
	}
	return row{record: workload.Record{ID: id}}
}

// record returns the record with an ID, in whichever phase it is.
func (t *Table) record(id string) workload.Record { return t.row(id).record }

// since returns when a record entered its phase, or when this run started.
func (t *Table) since(id string) time.Time { return t.row(id).since }

// Changed returns when the addresses of a workload last changed, or zero if that was in a previous run.
func (t *Table) Changed(id string) time.Time { return t.row(id).readdressed }

// Get returns the workload with an ID.
func (t *Table) Get(id string) (att workload.Record, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	r := t.rows[id]
	if r == nil || !r.record.Phase.Exists() {
		return workload.Record{}, false
	}
	return r.record, true
}

// List returns all workloads in order of their IDs.
func (t *Table) List() []workload.Record {
	t.mu.Lock()
	defer t.mu.Unlock()

	list := t.records(slices.Sorted(maps.Keys(t.rows)))
	return slices.DeleteFunc(list, func(att workload.Record) bool { return !att.Phase.Exists() })
}

// ids returns the IDs of all records, in any order.
func (t *Table) ids() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.rows))
}

// Subnets returns the subnets in which workloads have addresses, in any order.
func (t *Table) Subnets() []netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.bySubnet))
}

// NetworkSubnets returns the IPv4 subnets of the named networks that have members, in any order.
func (t *Table) NetworkSubnets() []netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.byNetworkSubnet))
}

// OfPort returns the ID of the record with a port. That workload may have left the host.
func (t *Table) OfPort(port string) (id string, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if ids := t.byPort[port]; len(ids) > 0 {
		return ids[0], true
	}
	return "", false
}

// HostInterfaces returns the host's own memberships in named networks.
func (t *Table) HostInterfaces() []workload.Record {
	return slices.DeleteFunc(lookup(t, t.byKind, workload.Host), func(att workload.Record) bool {
		return att.Phase == workload.Pending
	})
}

// OfContainer returns the workloads that a container owns or shares.
func (t *Table) OfContainer(container string) []workload.Record {
	return lookup(t, t.byContainer, container)
}

// WithAddress returns the workloads that have an address. An address outside the allocator's range may
// belong to several workloads.
func (t *Table) WithAddress(addr netip.Addr) []workload.Record {
	return lookup(t, t.byAddr, addr)
}

// soleWithAddress returns the workload with an address if there is exactly one. Unlike WithAddress it does
// not allocate, which matters because every DNS query needs it.
func (t *Table) soleWithAddress(addr netip.Addr) (att workload.Record, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	ids := t.byAddr[addr]
	if len(ids) != 1 {
		return att, false
	}
	return t.rows[ids[0]].record, true
}

// sharesIdentity reports whether another workload has recorded the identity of a workload's namespace.
func (t *Table) sharesIdentity(att workload.Record) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.byNamespace[att.Namespace], func(id string) bool { return id != att.ID })
}

// withIdentity returns the workloads that have recorded the identity of a namespace. Use [Manager.InNamespace].
func (t *Table) withIdentity(id namespace.Identity) []workload.Record {
	return lookup(t, t.byNamespace, id)
}

// lookup returns the records that have a key in one of the table's indexes, in order of their IDs.
func lookup[K comparable](t *Table, x index.Index[K], key K) []workload.Record {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.records(x[key])
}

// records returns the records with the given IDs. The caller must hold t.mu.
func (t *Table) records(ids []string) (list []workload.Record) {
	list = slices.Grow(list, len(ids))
	for _, id := range ids {
		list = append(list, t.rows[id].record)
	}
	return list
}
