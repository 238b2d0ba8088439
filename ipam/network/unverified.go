package network

import (
	"context"
	"slices"
	"time"
)

// A peer that starts after a long absence may not announce its stored virtual addresses at once, because
// another peer may have allocated them. It announces each address when the allocator has verified it.

// restoreTimeout is how long a request waits for the stored address of its service before it allocates
// another address. It covers the allocator's wait for a majority, or for the absent heir of a range.
const restoreTimeout = 30 * time.Second

// restoreAll verifies and announces the stored addresses, until it is done or ctx is canceled.
func (a *serviceAllocator) restoreAll(ctx context.Context) {
	for _, h := range a.listUnverified() {
		a.restore(ctx, h)
	}
}

// restoreService verifies and announces the stored addresses of one service, if there are any.
func (a *serviceAllocator) restoreService(ctx context.Context, k serviceKey) {
	ctx, cancel := context.WithTimeout(ctx, restoreTimeout)
	defer cancel()

	for _, h := range a.listUnverified() {
		if h.key() == k {
			a.restore(ctx, h)
		}
	}
}

func (a *serviceAllocator) listUnverified() []heldAddr {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.unverified)
}

// restore announces a stored address unless another peer turns out to use it. If ctx ends first, the
// address stays unverified.
func (a *serviceAllocator) restore(ctx context.Context, h heldAddr) {
	if _, err := a.ipam.Verify(ctx, h.owner()); err != nil {
		return
	}

	if slices.Contains(a.ipam.Lookup(h.owner(), h.Addr.Masked()), h.Addr) {
		a.services.add(h)
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.unverified = slices.DeleteFunc(a.unverified, h.same)
}
