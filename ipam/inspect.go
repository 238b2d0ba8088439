package ipam

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/internal/inspect"
)

// inspectorField lets Allocator embed an [inspect.Carrier] without exporting it.
type inspectorField = inspect.Carrier

// inspector implements [inspect.Allocator].
type inspector struct{ *Allocator }

func newInspector(a *Allocator) inspectorField { return inspect.Carry(inspector{a}) }

func (a inspector) Universe() netip.Prefix {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.core.prefix
}

func (a inspector) HasRing() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.core.hasRing() && !a.core.released
}

func (a inspector) Ring() inspect.Ring {
	a.mu.Lock()
	defer a.mu.Unlock()

	c := a.core
	owned := c.ring.Ranges()
	ranges := make([]inspect.Range, len(owned))
	for i, r := range owned {
		ranges[i] = inspect.Range{
			Start:     r.Start.Netip(c.is4()),
			Size:      r.Size().Uint64(),
			Free:      r.Free,
			Peer:      r.Peer,
			Nickname:  c.nicknames[r.Peer],
			Reclaimed: r.Reclaimed(),
		}
	}

	return inspect.Ring{
		Ranges:    ranges,
		Seeds:     slices.Clone(c.ring.Seeds),
		Confirmed: c.hasRing() && !c.unconfirmed && !c.liveness.Fenced(),
	}
}

func (a inspector) Unverified() map[string][]netip.Prefix {
	a.mu.Lock()
	defer a.mu.Unlock()

	byOwner := map[string][]netip.Prefix{}
	for _, h := range a.core.unverified.all() {
		byOwner[h.Owner] = append(byOwner[h.Owner], h.Addr)
	}
	return byOwner
}

func (a inspector) StoreError() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.storeErr
}

func (a inspector) Durable() bool {
	_, inMemory := a.store.(*MemStore)
	return a.store != nil && !inMemory
}
