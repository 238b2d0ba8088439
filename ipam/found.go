package ipam

import (
	"context"
	"fmt"
)

// Found creates the initial ring of a cluster whose Bootstrap is [Manual], and returns when the ring is
// stored. This peer owns the whole universe at first, and gives ranges to the peers that ask for them.
// If this peer already has a ring, Found changes nothing.
//
// The caller must ensure that no other peer has a ring or is creating one, including peers that are
// unreachable. Otherwise both rings allocate the same addresses.
//
// Found fails with [ErrNotGiving] while a peer is known to use a different universe that overlaps
// this peer's universe.
func (a *Allocator) Found(ctx context.Context) error {
	a.mu.Lock()
	if err := a.checkFounding(); err != nil {
		a.mu.Unlock()
		return fmt.Errorf("ipam: found: %w", err)
	}

	if !a.core.hasRing() {
		a.core.boot.found(a.now())
	}
	return a.committed(ctx, a.unlock())
}

// checkFounding returns the reason why Found must fail. The caller must hold a.mu.
func (a *Allocator) checkFounding() error {
	c := a.core
	switch {
	case c.bootstrap.mode != byCall:
		return fmt.Errorf("the bootstrap is %v; set Config.Bootstrap to Manual()", c.bootstrap)
	case a.ended:
		return ErrClosed
	case c.released:
		return ErrReleased
	case !c.hasRing() && c.blocked(overlap) != 0:
		return fmt.Errorf("%w: %s", ErrNotGiving, c.reason(overlap))
	}
	return nil
}
