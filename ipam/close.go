package ipam

import (
	"fmt"

	"github.com/overweave/overweave/mesh/gossip"
)

// Close stops the allocator and leaves its channel, so that a new Allocator can use the channel. It waits
// for [Allocator.Run], so callbacks must not call it, and then up to two seconds for the last messages to be
// sent. It does not close the Store.
//
// This peer keeps its ranges, as it does across a restart. If other peers go on using the pool without this
// peer, call [Allocator.Release] first.
//
// Close is idempotent. If the bus cannot leave channels, the allocator stops anyway, and the error wraps
// [errors.ErrUnsupported].
func (a *Allocator) Close() error {
	a.stopper.Stop()
	a.ending.Do(a.end) // Run may not have been called

	if err := gossip.DrainAndLeave(a.sender); err != nil {
		return fmt.Errorf("ipam: leave channel: %w", err)
	}
	return nil
}

// Close makes [BlockAllocator.Run] return and leaves the allocator's channel, so that a new BlockAllocator
// can use the bus. The allocator must not be used afterwards. Close does not close the Store.
//
// Close is idempotent. If the bus cannot leave channels, the error wraps [errors.ErrUnsupported].
func (a *BlockAllocator) Close() error {
	if err := a.notices.Close(); err != nil {
		return fmt.Errorf("ipam: %w", err)
	}
	return nil
}
