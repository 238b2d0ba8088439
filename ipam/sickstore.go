package ipam

import (
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// This file keeps a full or stalled disk from harming other peers.

// stallTimeout is how long a commit may take before nobody else waits for it.
const stallTimeout = time.Second

// patience returns how much longer to wait for the store. The caller holds mu.
func (a *Allocator) patience() time.Duration {
	if a.group.committing == nil {
		return stallTimeout
	}
	return stallTimeout - time.Since(a.group.began)
}

// awaitCommit waits until b is stored, and fails if the store has stalled. It is for calls by the bus,
// which cannot deliver other messages from the same connection in the meantime.
func (a *Allocator) awaitCommit(b *batch) error {
	if b == nil {
		return nil
	}
	a.mu.Lock()
	timeout := time.NewTimer(a.patience())
	a.mu.Unlock()
	defer timeout.Stop()
	select {
	case <-b.done:
		return b.err
	case <-timeout.C:
		return ErrStore
	}
}

// requested handles a request for a range, unless the grant could not be stored. The peer asks another
// donor then, so grants that it receives much later would be wasted. The caller holds mu.
func (a *Allocator) requested(from peer.Name, want addr.Range) {
	if a.mayDonate() {
		a.core.transfers.requested(from, want, a.now())
	}
}

// decidePostponed decides the requests that have waited for a peer's state. If a grant could not be stored, it
// ignores them, like requested. The caller holds mu.
func (a *Allocator) decidePostponed(from peer.Name) {
	list := a.core.transfers.postponed.take(from)
	if len(list) > 0 && a.mayDonate() {
		a.core.transfers.decidePostponed(from, list, a.now())
	}
}

// mayDonate reports whether a grant could be stored now. If so, it also brings the lease up to date, on
// which the decision to grant depends. The caller holds mu.
func (a *Allocator) mayDonate() bool {
	if a.storeErr != nil || a.patience() <= 0 {
		return false
	}

	now := a.now()
	a.core.recovery.resume(now)
	a.core.recovery.checkLease(now.Round(0))
	return true
}
