package network

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// When the holder of a virtual address leaves or is removed, the address is free in the allocator of its heir,
// but clients may have cached it. Every peer therefore remembers such an address as unclaimed, and keeps it from
// workloads, until a peer has claimed it or it would have expired.

// noteUnclaimed remembers virtual addresses that have lost their holder. The caller holds mu.
func (r *roster) noteUnclaimed(list []heldAddr) {
	if len(list) == 0 {
		return
	}

	latest := time.Now().Add(keepUnused).UnixMilli()
	r.store.update(func(s *state) bool {
		for _, h := range list {
			h.Expires = min(cmp.Or(h.Expires, latest), latest)
			s.Unclaimed[h.Addr.Addr()] = h
		}
		return true
	})
	r.unclaimedChanged.Store(true)
	r.stale.setServices()
	chans.Wake(r.maintenanceDue)
}

// noteRejoined handles the first record of a peer's new run. If the peer has left in between, it may have
// returned before forgetDeparted could notice that. The caller holds mu.
func (r *roster) noteRejoined(name peer.Name, before, after []heldAddr) {
	announced := make(map[netip.Prefix]bool, len(after))
	for _, h := range after {
		announced[h.Addr] = true
	}
	missing := slices.DeleteFunc(slices.Clone(before), func(h heldAddr) bool { return announced[h.Addr] })
	if len(missing) == 0 {
		return
	}

	// A peer that still owns the range has freed the address, or has yet to verify it.
	ring := r.ipam.Inspect().Ring().Ranges
	r.noteUnclaimed(slices.DeleteFunc(missing, func(h heldAddr) bool { return ownerOf(ring, h.Addr.Addr()) == name }))
}

// forgetUnclaimed undoes noteUnclaimed for one address.
func (r *roster) forgetUnclaimed(h heldAddr) {
	r.store.update(func(s *state) bool {
		delete(s.Unclaimed, h.Addr.Addr())
		return true
	})
	r.unclaimedChanged.Store(true)
	r.stale.setServices()
}

// takeUnclaimed returns a copy of the unclaimed addresses if they have changed since the last call.
func (r *roster) takeUnclaimed() (unclaimed map[netip.Addr]heldAddr, changed bool) {
	if !r.unclaimedChanged.Swap(false) {
		return nil, false
	}

	r.store.view(func(s *state) { unclaimed = maps.Clone(s.Unclaimed) })
	return unclaimed, true
}

// inherit claims the unclaimed addresses in this peer's ranges, and forgets the addresses that need no claim.
// Only one goroutine may call it.
//
// The heir may have joined after the holder had failed, and then knows nothing of the addresses. The leaders
// therefore claim the addresses that are left at the next call, although that adds tokens to the ring.
func (a *serviceAllocator) inherit(ctx context.Context) {
	noticed := a.noticed
	a.noticed = make(map[netip.Prefix]time.Time)

	table := a.services.update()
	unclaimed := table.unclaimedAddrs()
	if len(unclaimed) == 0 {
		return
	}
	ring := a.ipam.Inspect().Ring().Ranges
	isLeader := slices.Contains(a.cluster.leaders(), a.cluster.self())

	for _, h := range unclaimed {
		e := table.entry(h.key())
		held := e.held && slices.Contains(e.Addrs, h.Addr.Addr())
		if held || h.Expires <= time.Now().UnixMilli() || !a.suits(h) {
			a.services.roster.forgetUnclaimed(h)
			continue
		}

		a.noticed[h.Addr] = cmp.Or(noticed[h.Addr], time.Now())
		overdue := time.Since(a.noticed[h.Addr]) >= maintainInterval
		heir := ownerOf(ring, h.Addr.Addr())
		if heir == a.cluster.self() || (isLeader && overdue && a.cluster.responds(heir)) {
			a.claimUnclaimed(ctx, h, heir)
		}
	}
}

// claimUnclaimed claims an address from its heir. After a failure other than a conflict, the address stays unclaimed.
func (a *serviceAllocator) claimUnclaimed(ctx context.Context, h heldAddr, heir peer.Name) {
	err := a.claim(ctx, h, heir, func() {})
	if err == nil {
		a.log.Info("service address inherited", "service", h.Service, "addr", h.Addr.Addr())
		a.services.add(h)
	}

	if err == nil || errors.Is(err, ipam.ErrConflict) {
		a.services.roster.forgetUnclaimed(h)
	}
}
