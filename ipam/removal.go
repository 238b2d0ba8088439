package ipam

import (
	"context"
	"fmt"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// This file has the calls that remove a peer from the ring. Their logic is in handover.go and takeover.go.

// Release removes the local peer from the ring. It transfers all local ranges to another peer and
// forgets all local allocations. Pending and later calls fail with [ErrReleased]. To return a single
// address and keep allocating, call [Allocator.Free] instead.
//
// Release returns once the change has been stored and handed to the bus. Other peers do not
// acknowledge it, so keep the allocator and the bus running for about another second. Ranges that
// arrive during that time, for example from a peer that is also leaving, are transferred too.
//
// Some ranges cannot be transferred. Weave Net 2.8 cannot own reclaimed ranges, so the allocator
// keeps them and logs the fact if no other peer is available. A peer that has lost its store and
// has not reached a majority since keeps its ranges until other peers reclaim them.
func (a *Allocator) Release(ctx context.Context) error {
	known := membership{a.bus}.Names()
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return fmt.Errorf("ipam: release: %w", ErrClosed)
	}
	a.core.release(known)
	b := a.pending()
	a.unlock()
	if err := a.committed(ctx, b); err != nil {
		return fmt.Errorf("ipam: release: %w", err)
	}
	return nil
}

// TakeOver transfers all ranges of a dead peer to the local peer, and returns the number of free
// addresses gained. It also settles any disputes with the dead peer in favour of the local peer.
//
// To avoid taking ranges that the dead peer had already given away, TakeOver first fetches the ring
// from every reachable peer. It waits a few seconds at most, and logs the peers that did not
// respond.
//
// If the peer is one of [Status.Voters], a majority of the voters ends its vote a few seconds later. Without a
// majority, it keeps its vote until all other unreachable peers have been taken over too.
//
// TakeOver fails with [ErrReachable] if the peer is still in the mesh. It returns 0 for the local
// peer and for a peer that owns no ranges. The caller must ensure that only one peer in the cluster
// takes over a given peer.
func (a *Allocator) TakeOver(ctx context.Context, gone peer.Name) (uint64, error) {
	others := slices.DeleteFunc(membership{a.bus}.Names(), func(p peer.Name) bool { return p == a.core.self || p == gone })
	return a.takeOver(ctx, gone.String(), others, func() (uint64, error) { return a.core.takeover.take(gone, others, a.now()) })
}

// TakeOverUnreachable is like [Allocator.TakeOver] for all peers that are unreachable. It overrides a lost
// majority, and so restores the power to reclaim after most voters were lost at once; see
// [Status.MajorityLost]. Do not call it during a partition, because the hosts on the other side would
// go on using their addresses.
func (a *Allocator) TakeOverUnreachable(ctx context.Context) (uint64, error) {
	others := slices.DeleteFunc(membership{a.bus}.Names(), func(p peer.Name) bool { return p == a.core.self })
	return a.takeOver(ctx, "unreachable peers", others, func() (uint64, error) { return a.core.takeover.takeUnreachable(others, a.now()) })
}

// takeOver collects the rings of other peers, calls take with the lock held, and waits until the result is
// stored. what describes the dead peers in errors.
func (a *Allocator) takeOver(ctx context.Context, what string, others []peer.Name, take func() (uint64, error)) (uint64, error) {
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return 0, fmt.Errorf("ipam: take over %s: %w", what, ErrClosed)
	}
	done := a.core.takeover.collectRings(others, a.now())
	a.unlock()
	select {
	case <-done:
	case <-ctx.Done():
		return 0, fmt.Errorf("ipam: take over %s: %w", what, ctx.Err())
	}
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return 0, fmt.Errorf("ipam: take over %s: %w", what, ErrClosed)
	}
	n, err := take()
	b := a.pending()
	a.unlock()
	if err != nil {
		return 0, err
	}
	if err := a.committed(ctx, b); err != nil {
		return 0, fmt.Errorf("ipam: take over %s: %w", what, err)
	}
	return n, nil
}

// Find looks up a peer by nickname or name. The result ok is false if the peer is unknown. Find
// fails with [ErrAmbiguous] if several peers share the nickname.
func (a *Allocator) Find(text string) (name peer.Name, ok bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.core.find(text)
}
