package ipam

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
)

// An allocated address is not always safe to use. While this peer was down or unreachable, other
// peers may have taken over its ranges and allocated the same address. The allocator cannot take an
// address away from a running container, so the owner has to ask: with Verify before it starts to
// use a stored address, and with WaitLost while it is using the address.

// awaitOwnerTicks is how long Verify waits for the new owner of a range to become reachable. On a new
// connection, the ring can arrive before the topology, so an owner may only seem to be down.
const awaitOwnerTicks = 3

// Verify checks the owner's addresses against the other peers, frees the addresses that another
// peer is using, and returns them. Call Verify before putting a stored address back into use, for
// example after a reboot: [Allocator.Allocate] and [Allocator.Claim] do not check an address that
// the owner already has, and may wait for an absent peer that has reclaimed it.
//
// Verify normally returns immediately. After a restart, it blocks until another peer has confirmed
// the ring, or for five to ten seconds if no peer is reachable. If the local ranges have been taken
// over, it also waits for their new owner to respond. After a long absence it waits for a majority,
// as Allocate does, but for at most 30 seconds if no majority is reachable. If the new owner stays
// unreachable for about 15 seconds, the address counts as safe; [Allocator.WaitLost] reports it later
// if it is not.
//
// If the store has turned out to be lost or an old copy, Verify waits for a majority for up to ten
// minutes, and for the new owner of a range until that peer responds or its ranges are taken over.
func (a *Allocator) Verify(ctx context.Context, owner string) (lost []netip.Prefix, err error) {
	// The verdict and the list of lost addresses must come from the same state. A merge that ends a
	// dispute makes a denied address undecided again until its new owner has repeated the denial, and
	// such a merge can happen between the wake-up and the lock.
	for a.mu.Lock(); a.ended || !a.core.requests.isVerified(owner); a.mu.Lock() {
		a.mu.Unlock()
		if err := a.watch(ctx, verification(owner, a.core.requests)); err != nil {
			return nil, fmt.Errorf("ipam: verify the addresses of %s: %w", owner, err)
		}
	}
	if lost = a.core.ownership.lostBy(owner); len(lost) == 0 {
		a.mu.Unlock()
		return nil, nil
	}
	a.core.requests.freeAddrs(owner, func(p netip.Prefix) bool { return slices.Contains(lost, p) })
	if err := a.committed(ctx, a.unlock()); err != nil {
		return lost, fmt.Errorf("ipam: verify the addresses of %s: %w", owner, err)
	}
	return lost, nil
}

// verification returns the waiter for a call to Verify.
func verification(owner string, rq *requests) *waiter {
	w := newWaiter(owner)
	w.until = rq.isVerified
	w.verifies = true
	return w
}

// awaitsRangeOwner reports whether another peer controls the range of a local address, and can be
// expected to say whether it uses that address too.
func (rq *requests) awaitsRangeOwner(a addr.Addr) bool {
	if rq.isUsable(a) {
		return false
	}
	return rq.awaitOwners > 0 || rq.members.Reachable(rq.authority(a))
}

// restoreVerified returns unverified addresses to their owners if their ranges have turned out to be
// ours. If the new owner of a range is absent, it returns only the addresses for which Verify waits.
// Such an address becomes a [Stray], which [ownership] requests when that peer returns.
func (rq *requests) restoreVerified() {
	if len(rq.unverified.owners) == 0 && !rq.staleStore {
		return
	}
	if rq.blocked(blocksUse) != 0 {
		return
	}

	for _, h := range rq.unverified.all() {
		a := addr.FromNetip(h.Addr.Addr())

		// The heir of a reclaimed range avoids the addresses that we have probably used. A stale store
		// may instead list an address that we have freed and given away since.
		mayStray := !rq.staleStore && !rq.awaitsRangeOwner(a) && rq.waiting.verifies(h.Owner)
		if rq.isUsable(a) || mayStray {
			rq.eraseUnverified(h)
			rq.allocateTo(h.Owner, h.Addr)
		}
	}

	if len(rq.unverified.owners) == 0 {
		rq.setStaleStore(false)
	}
}

// WaitLost blocks until one of the owner's addresses turns out to be in use on another peer. This
// can happen when a partition heals after other peers have taken over the local ranges, or when two
// rings merge. Call [Allocator.Verify] next, to free the affected addresses and learn which they
// are. Until they have been freed, WaitLost returns immediately.
func (a *Allocator) WaitLost(ctx context.Context, owner string) error {
	w := newWaiter(owner)
	w.until = func(owner string) bool { return len(a.core.ownership.lostBy(owner)) > 0 }

	if err := a.watch(ctx, w); err != nil {
		return fmt.Errorf("ipam: watch the addresses of %s: %w", owner, err)
	}
	return nil
}

// watch blocks until the condition of a watcher holds.
func (a *Allocator) watch(ctx context.Context, w *waiter) error {
	a.mu.Lock()
	switch c := a.core.requests; {
	case a.ended:
		w.answer(netip.Prefix{}, ErrClosed)
	case w.until(w.owner):
		a.mu.Unlock()
		return nil
	case c.released:
		w.answer(netip.Prefix{}, ErrReleased)
	case len(c.waiting.watchers) >= maxWaiting:
		w.answer(netip.Prefix{}, ErrBusy)
	default:
		c.waiting.watchers = append(c.waiting.watchers, w)
	}
	a.mu.Unlock()
	return a.wait(ctx, w)
}
