package ipam

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/gossip"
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
	a.core.release(a.core.transfers.successor(known))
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
// A peer stays in the mesh for a moment after its process has died. TakeOver therefore waits up to
// five more seconds for a member that does not respond. It fails with [ErrReachable] if the peer
// responds, or is still in the mesh after that wait. The error says which is the case: a mesh.Router
// keeps a peer that has frozen or lost power for about a minute.
//
// TakeOver returns 0 for the local peer and for a peer that owns no ranges. The caller must ensure
// that only one peer in the cluster takes over a given peer.
func (a *Allocator) TakeOver(ctx context.Context, gone peer.Name) (uint64, error) {
	silent, err := a.collectRings(ctx)
	if err != nil {
		return 0, fmt.Errorf("ipam: take over %s: %w", gone, err)
	}

	responded := !slices.Contains(silent, gone)
	if !responded {
		if err := a.awaitDeparture(ctx, gone); err != nil {
			return 0, fmt.Errorf("ipam: take over %s: %w", gone, err)
		}
	}

	n, err := a.takeOver(ctx, gone.String(), func(reachable []peer.Name) (uint64, error) {
		a.core.takeover.warnOfMissingRings(slices.DeleteFunc(silent, func(p peer.Name) bool { return p == gone }))
		return a.core.takeover.take(gone, reachable, a.now())
	})
	switch {
	case !errors.Is(err, ErrReachable):
		return n, err
	case responded:
		return 0, fmt.Errorf("%w and has just responded; stop it first", err)
	default:
		return 0, fmt.Errorf("%w or has only just failed: it does not respond, but its connections have not timed out; try again in a minute", err)
	}
}

// TakeOverUnreachable is like [Allocator.TakeOver] for all peers that are unreachable. It overrides a lost
// majority, and so restores the power to reclaim after most voters were lost at once; see
// [Status.MajorityLost]. Do not call it during a partition, because the hosts on the other side would
// go on using their addresses.
func (a *Allocator) TakeOverUnreachable(ctx context.Context) (uint64, error) {
	const what = "unreachable peers"

	silent, err := a.collectRings(ctx)
	if err == nil {
		err = a.awaitDeparture(ctx, silent...)
	}
	if err != nil {
		return 0, fmt.Errorf("ipam: take over %s: %w", what, err)
	}

	return a.takeOver(ctx, what, func(reachable []peer.Name) (uint64, error) {
		a.core.takeover.warnOfMissingRings(slices.DeleteFunc(silent, func(p peer.Name) bool { return !a.core.known(p) }))
		return a.core.takeover.takeUnreachable(reachable, a.now())
	})
}

// otherMembers returns the members of the mesh, without the local peer.
func (a *Allocator) otherMembers() []peer.Name {
	return slices.DeleteFunc(membership{a.bus}.Names(), func(p peer.Name) bool { return p == a.core.self })
}

// collectRings fetches the rings of the other members, and returns the members that did not respond.
func (a *Allocator) collectRings(ctx context.Context) (silent []peer.Name, err error) {
	others := a.otherMembers()

	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return nil, ErrClosed
	}
	c := a.core.takeover.collectRings(others, a.now())
	a.unlock()

	select {
	case <-c.done:
	case <-gossip.Stopped(a.sender):
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	// Without a bus, all peers would seem to be dead.
	if err := gossip.StopError(a.sender); err != nil {
		return nil, err
	}
	return named(c.silent), nil
}

const (
	// departureTimeout is how long a takeover waits for a silent peer to leave the mesh. A mesh.Router
	// removes a peer about a second after the peer's last connection was closed.
	departureTimeout = 5 * time.Second
	departurePoll    = 100 * time.Millisecond
)

// awaitDeparture waits until the given peers have left the mesh, or until departureTimeout has passed.
// It fails only if ctx is done.
func (a *Allocator) awaitDeparture(ctx context.Context, peers ...peer.Name) error {
	deadline := time.Now().Add(departureTimeout)
	for slices.ContainsFunc(peers, membership{a.bus}.Reachable) && time.Now().Before(deadline) {
		if err := backoff.Sleep(ctx, departurePoll); err != nil {
			return err
		}
	}
	return nil
}

// takeOver calls take with the other members and with the lock held, and waits until the result is
// stored. what describes the dead peers in errors.
func (a *Allocator) takeOver(ctx context.Context, what string, take func(reachable []peer.Name) (uint64, error)) (uint64, error) {
	reachable := a.otherMembers()

	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return 0, fmt.Errorf("ipam: take over %s: %w", what, ErrClosed)
	}
	n, err := take(reachable)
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
