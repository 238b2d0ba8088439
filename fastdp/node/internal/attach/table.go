package attach

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/namespace"
)

// Table holds the records of the attachments, in memory and in the state file, and the locks that
// serialize requests. It is safe for concurrent use.
type Table struct {
	store *store.Store

	mu       sync.Mutex // guards the fields below; not held while a request waits
	attached map[string]store.Attachment
	changed  map[string]time.Time     // when the addresses of each attachment last changed
	busy     map[string]chan struct{} // by namespace and by ID; closed when the request in progress ends
	observer func(id string)          // see Observe; may be nil

	byAddr      index[netip.Addr]
	byPort      index[string]
	byNamespace index[namespace.Identity]
	byNetwork   index[string] // by network ID
	byContainer index[string] // see OfContainer
	unlocated   index[string] // by the path of a namespace whose identity is not known yet
	hosts       index[bool]   // the key true lists the host's own interfaces

	bySubnet, byNetworkSubnet index[netip.Prefix]
	bySharedGateway           index[netip.Addr]
}

func newTable(s *store.Store) *Table {
	return &Table{
		store: s, attached: map[string]store.Attachment{}, changed: map[string]time.Time{}, busy: map[string]chan struct{}{},
		byAddr: index[netip.Addr]{}, byPort: index[string]{}, byNamespace: index[namespace.Identity]{},
		byNetwork: index[string]{}, byContainer: index[string]{}, unlocated: index[string]{}, hosts: index[bool]{},
		bySubnet: index[netip.Prefix]{}, byNetworkSubnet: index[netip.Prefix]{}, bySharedGateway: index[netip.Addr]{},
	}
}

// List returns all attachments in order of their IDs.
func (t *Table) List() []store.Attachment {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.records(slices.Sorted(maps.Keys(t.attached)))
}

// ids returns the IDs of all attachments.
func (t *Table) ids() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.attached))
}

// Subnets returns the subnets in which attachments have addresses, in any order.
func (t *Table) Subnets() []netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.bySubnet))
}

// NetworkSubnets returns the IPv4 subnets of the named networks that have attachments, in any order.
func (t *Table) NetworkSubnets() []netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.byNetworkSubnet))
}

// lookup returns the attachments that have a key in one of the table's indexes, in order of their IDs.
func lookup[K comparable](t *Table, x index[K], key K) []store.Attachment {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.records(x[key])
}

// HostInterfaces returns the host's own attachments to named networks.
func (t *Table) HostInterfaces() []store.Attachment { return lookup(t, t.hosts, true) }

// OfContainer returns the attachments that a container owns or shares.
func (t *Table) OfContainer(container string) []store.Attachment {
	return lookup(t, t.byContainer, container)
}

// WithAddress returns the attachments that have an address. An address outside the allocator's range may belong to
// several attachments.
func (t *Table) WithAddress(addr netip.Addr) []store.Attachment {
	return lookup(t, t.byAddr, addr)
}

// soleWithAddress returns the attachment with an address if there is exactly one. Unlike WithAddress it does not
// allocate, which matters because every DNS query needs it.
func (t *Table) soleWithAddress(addr netip.Addr) (att store.Attachment, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	ids := t.byAddr[addr]
	if len(ids) != 1 {
		return att, false
	}
	return t.attached[ids[0]], true
}

// sharesIdentity reports whether another attachment has recorded the identity of an attachment's namespace.
func (t *Table) sharesIdentity(att store.Attachment) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.byNamespace[att.Namespace], func(id string) bool { return id != att.ID })
}

// withIdentity returns the attachments that have recorded the identity of a namespace. Use [Manager.InNamespace].
func (t *Table) withIdentity(id namespace.Identity) []store.Attachment {
	return lookup(t, t.byNamespace, id)
}

// records returns the attachments with the given IDs. The caller must hold t.mu.
func (t *Table) records(ids []string) (list []store.Attachment) {
	list = slices.Grow(list, len(ids))
	for _, id := range ids {
		list = append(list, t.attached[id])
	}
	return list
}

// Get returns the attachment with the given ID.
func (t *Table) Get(id string) (att store.Attachment, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	att, known = t.attached[id]
	return att, known
}

// Changed returns when the addresses of an attachment last changed, or zero if that was in a previous run.
func (t *Table) Changed(id string) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.changed[id]
}

// OfPort returns the ID of the attachment with a port.
func (t *Table) OfPort(port string) (id string, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if ids := t.byPort[port]; len(ids) > 0 {
		return ids[0], true
	}
	return "", false
}

// Put records an attachment, in the state file first.
func (t *Table) Put(att store.Attachment) error {
	if err := t.store.PutAttachments(att); err != nil {
		return fmt.Errorf("store the attachment: %w", err)
	}
	t.set(att)
	return nil
}

// PutSoon records an attachment at once, and stores it in the background. Use it for a change that has happened
// whatever the disk does, such as the health of a container.
func (t *Table) PutSoon(att store.Attachment) {
	t.set(att)
	t.store.PutAttachmentLater(att)
}

// set records an attachment in memory only, for a request that is going to call Put, or for a change that need not survive a restart.
func (t *Table) set(att store.Attachment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !slices.Equal(att.Addresses, t.attached[att.ID].Addresses) {
		t.changed[att.ID] = time.Now()
	}
	t.insert(att)
}

// insert adds or replaces a record. The caller must hold t.mu.
func (t *Table) insert(att store.Attachment) {
	t.reindex(t.attached[att.ID], false)
	t.attached[att.ID] = att
	t.reindex(att, true)
}

// reindex adds a record to the indexes, or removes it. The caller must hold t.mu.
func (t *Table) reindex(att store.Attachment, member bool) {
	t.notifyRecord(att)
	t.byPort.set(att.Port, att.ID, member)
	t.byNamespace.set(att.Namespace, att.ID, member)
	t.byNetwork.set(att.NetworkID, att.ID, member)
	t.hosts.set(att.IsHost(), att.ID, member)
	if att.Namespace.IsZero() {
		t.unlocated.set(att.NetNS, att.ID, member)
	}
	for _, addr := range att.Addresses {
		t.byAddr.set(addr.Addr(), att.ID, member)
		t.bySubnet.set(addr.Masked(), att.ID, member)
	}
	t.byNetworkSubnet.set(att.NetworkSubnet(), att.ID, member)
	t.bySharedGateway.set(att.SharedGateway.Addr(), att.ID, member)
	owner, _, _ := strings.Cut(att.ID, "/") // a further interface
	t.byContainer.set(owner, att.ID, member)
	t.byContainer.set(att.Container, att.ID, member)
	for _, sharer := range att.Sharers {
		t.byContainer.set(sharer.Container, att.ID, member)
	}
}

// Delete deletes the record of an attachment.
func (t *Table) Delete(id string) error {
	if err := t.store.DeleteAttachment(id); err != nil {
		return fmt.Errorf("delete the attachment: %w", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reindex(t.attached[id], false)
	delete(t.attached, id)
	delete(t.changed, id)
	return nil
}

// Lock waits until no other request works on the attachment with the given ID, and locks it.
func (t *Table) Lock(ctx context.Context, id string) (unlock func(), err error) {
	return t.lock(ctx, "id "+id)
}

// Update locks an attachment and calls f with its current state. It does nothing if there is no
// attachment with the ID.
func (t *Table) Update(ctx context.Context, id string, f func(store.Attachment) error) error {
	unlock, err := t.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	if att, known := t.Get(id); known {
		return f(att)
	}
	return nil
}

// lock locks a namespace or an ID. Namespaces are locked before IDs.
func (t *Table) lock(ctx context.Context, what string) (unlock func(), err error) {
	for {
		unlock, before := t.tryLock(what)
		if unlock != nil {
			return unlock, nil
		}
		select {
		case <-before:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Working reports whether a request for an attachment is in progress, for example waiting for an address.
func (t *Table) Working(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.busy["id "+id] != nil
}

// tryLock locks a namespace or an ID if it is free. Otherwise it returns a channel that is closed when it is unlocked.
func (t *Table) tryLock(what string) (unlock func(), before <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if before, taken := t.busy[what]; taken {
		return nil, before
	}
	done := make(chan struct{})
	t.busy[what] = done
	return func() {
		t.mu.Lock()
		delete(t.busy, what)
		t.mu.Unlock()
		close(done)
	}, nil
}

// WithLock calls f with the current record of an attachment, unless the attachment has been removed or has another
// port. It does not wait: if a request has locked the attachment, it reports false.
func (t *Table) WithLock(att store.Attachment, f func(store.Attachment)) (done bool) {
	unlock, _ := t.tryLock("id " + att.ID)
	if unlock == nil {
		return false
	}
	defer unlock()
	if now, known := t.Get(att.ID); known && now.Port == att.Port {
		f(now)
	}
	return true
}
