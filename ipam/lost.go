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
// the owner already has.
//
// Verify normally returns immediately. After a restart, it blocks until another peer has confirmed
// the ring, or for five to ten seconds if no peer is reachable. If the local ranges have been taken
// over, it also waits for their new owner to respond. After a long absence it waits for a majority,
// as Allocate does. If the new owner stays unreachable for about 15 seconds, the address counts as
// safe; [Allocator.WaitLost] reports it later if it is not.
func (a *Allocator) Verify(ctx context.Context, owner string) (lost []netip.Prefix, err error) {
	// The verdict and the list of lost addresses must come from the same state. A merge that ends a
	// dispute makes a denied address undecided again until its new owner has repeated the denial, and
	// such a merge can happen between the wake-up and the lock.
	for a.mu.Lock(); a.ended || !a.core.isVerified(owner); a.mu.Lock() {
		a.mu.Unlock()
		if err := a.watch(ctx, owner, (*core).isVerified); err != nil {
			return nil, fmt.Errorf("ipam: verify the addresses of %s: %w", owner, err)
		}
	}
	if lost = a.core.lostBy(owner); len(lost) == 0 {
		a.mu.Unlock()
		return nil, nil
	}
	a.core.freeAddrs(owner, func(p netip.Prefix) bool { return slices.Contains(lost, p) })
	if err := a.committed(ctx, a.unlock()); err != nil {
		return lost, fmt.Errorf("ipam: verify the addresses of %s: %w", owner, err)
	}
	return lost, nil
}

// WaitLost blocks until one of the owner's addresses turns out to be in use on another peer. This
// can happen when a partition heals after other peers have taken over the local ranges, or when two
// rings merge. Call [Allocator.Verify] next, to free the affected addresses and learn which they
// are. Until they have been freed, WaitLost returns immediately.
func (a *Allocator) WaitLost(ctx context.Context, owner string) error {
	if err := a.watch(ctx, owner, func(c *core, owner string) bool { return len(c.lostBy(owner)) > 0 }); err != nil {
		return fmt.Errorf("ipam: watch the addresses of %s: %w", owner, err)
	}
	return nil
}

// watch blocks until a condition on the owner's addresses holds.
func (a *Allocator) watch(ctx context.Context, owner string, until func(*core, string) bool) error {
	w := newWaiter(owner)
	w.until = until
	a.mu.Lock()
	switch c := a.core; {
	case a.ended:
		w.answer(netip.Prefix{}, ErrClosed)
	case until(c, owner):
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

// answerWatchers answers the calls whose condition holds now.
func (c *core) answerWatchers() {
	for _, w := range c.waiting.watchers {
		if w.until(c, w.owner) {
			w.answer(netip.Prefix{}, nil)
		}
	}
	c.waiting.watchers = open(c.waiting.watchers)
}

// isVerified reports whether no reachable peer can tell us more about the addresses of owner.
func (c *core) isVerified(owner string) bool {
	undecided := func(p netip.Prefix) bool {
		a := addr.FromNetip(p.Addr())
		if !c.universe.Contains(a) || c.isDuplicate(a) {
			return false
		}
		return c.unconfirmed || c.hasRing() && !c.isUsable(a) && (c.awaitOwners > 0 || c.members.Reachable(c.authority(a)))
	}
	return len(c.unverified.of(owner)) == 0 && !slices.ContainsFunc(c.allocated.of(owner), undecided) &&
		!slices.ContainsFunc(c.waiting.claims, func(w *waiter) bool { return w.adopted && w.owner == owner })
}

// isDuplicate reports whether the peer that owns the range of a local address has refused to give
// it up.
func (c *core) isDuplicate(a addr.Addr) bool {
	if !c.hasRing() || !c.universe.Contains(a) || c.isUsable(a) {
		return false
	}
	x := c.ownership.requests[a]
	return c.conceded.Contains(a) || x.denials > 0 && x.from == c.authority(a)
}

// lostBy returns the addresses of owner that another peer is using.
func (c *core) lostBy(owner string) (list []netip.Prefix) {
	for _, h := range c.lost {
		if h.Owner == owner {
			list = append(list, h.Addr)
		}
	}
	for _, p := range c.allocated.of(owner) {
		if c.isDuplicate(addr.FromNetip(p.Addr())) {
			list = append(list, p)
		}
	}
	return list
}
