package ipam

import (
	"context"
	"errors"
	"fmt"

	"github.com/overweave/overweave/mesh/gossip"
)

// missingPeers returns the error of ctx, which must be done. If the allocator needs peers that the bus
// cannot reach, the error also names their addresses and says why the connections have failed. The
// caller must not hold a.mu, because the bus may be delivering a message to the allocator.
func (a *Allocator) missingPeers(ctx context.Context) error {
	bus, ok := a.bus.(gossip.ConnectingBus)
	if !ok {
		return ctx.Err()
	}
	a.mu.Lock()
	needed := a.core.boot.peersNeeded()
	a.mu.Unlock()
	switch err := bus.WaitPeers(ctx, needed); {
	case err == nil:
		return ctx.Err()
	case errors.Is(err, ctx.Err()):
		return err
	default:
		return fmt.Errorf("%w: %w", err, ctx.Err())
	}
}

// peersNeeded returns how many other peers must at least be reachable before the ring can be created
// or confirmed. It returns 0 if the allocator is not waiting for that.
func (b *bootstrapper) peersNeeded() int {
	switch {
	case b.blocked(blocksUse) == 0:
		return 0
	case b.elector != nil && !b.hasRing():
		return b.quorum() - 1
	}
	return 1
}
