package ipam

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// An Inspector reads the state of an [Allocator], for a package that builds on the allocator, as package
// network does. Unlike [Allocator.Status], it formats nothing, and computes only what the caller asks for.
// It is safe for concurrent use.
type Inspector struct{ a *Allocator }

// Inspect returns the allocator's Inspector.
func (a *Allocator) Inspect() Inspector { return Inspector{a} }

// A Ring says which peer owns each address.
type Ring struct {
	Ranges []Range     // in address order
	Seeds  []peer.Name // the peers among which the universe was first divided
	// Confirmed is false while the ring comes from the disk, and may be out of date.
	Confirmed bool
}

// A Range is a part of a [Ring] that does not wrap around.
type Range struct {
	Start    netip.Addr
	Size     uint64
	Free     uint64 // as last reported by the owner
	Peer     peer.Name
	Nickname string
	// Reclaimed is set if the range was ever taken from an absent peer.
	Reclaimed bool
}

// Universe returns the prefix from which all peers allocate.
func (i Inspector) Universe() netip.Prefix {
	i.a.mu.Lock()
	defer i.a.mu.Unlock()
	return i.a.core.prefix
}

// HasRing reports whether the allocator has a ring, and has not released its ranges.
func (i Inspector) HasRing() bool {
	i.a.mu.Lock()
	defer i.a.mu.Unlock()
	return i.a.core.hasRing() && !i.a.core.released
}

// Ring returns a copy of the ring, which has no ranges before the peers have agreed on it.
func (i Inspector) Ring() Ring {
	i.a.mu.Lock()
	defer i.a.mu.Unlock()

	c := i.a.core
	owned := c.ring.Ranges()
	ranges := make([]Range, len(owned))
	for n, r := range owned {
		ranges[n] = Range{
			Start:     r.Start.Netip(c.is4()),
			Size:      r.Size().Uint64(),
			Free:      r.Free,
			Peer:      r.Peer,
			Nickname:  c.nicknames[r.Peer],
			Reclaimed: r.Reclaimed(),
		}
	}

	return Ring{
		Ranges:    ranges,
		Seeds:     slices.Clone(c.ring.Seeds),
		Confirmed: c.hasRing() && !c.unconfirmed && !c.liveness.Fenced(),
	}
}

// Unverified returns the allocations from before a long absence, by owner; see [Allocator.Verify].
func (i Inspector) Unverified() map[string][]netip.Prefix {
	i.a.mu.Lock()
	defer i.a.mu.Unlock()

	byOwner := map[string][]netip.Prefix{}
	for _, h := range i.a.core.unverified.all() {
		byOwner[h.Owner] = append(byOwner[h.Owner], h.Addr)
	}
	return byOwner
}

// Holdings returns the allocations in a subnet, including the unverified allocations, sorted by address.
// Its cost is bounded by the size of the subnet, however many addresses are allocated elsewhere.
func (i Inspector) Holdings(subnet netip.Prefix) []Holding {
	i.a.mu.Lock()
	defer i.a.mu.Unlock()

	list := append(i.a.core.allocated.within(subnet), i.a.core.unverified.within(subnet)...)
	slices.SortFunc(list, byAddr)
	return list
}

// StoreError returns the error of the last commit.
func (i Inspector) StoreError() error {
	i.a.mu.Lock()
	defer i.a.mu.Unlock()
	return i.a.storeErr
}

// Durable reports whether the allocations outlive the process.
func (i Inspector) Durable() bool {
	_, inMemory := i.a.store.(*MemStore)
	return i.a.store != nil && !inMemory
}

// Presence returns the tracker of the allocator's bus, or nil if the bus is no [presence.Provider].
func (i Inspector) Presence() *presence.Tracker { return i.a.presence }
