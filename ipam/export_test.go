package ipam

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Each of these removes a safeguard from an allocator, before Run.

// OmitFence has a peer rely on its ring, however long it was absent.
func (a *Allocator) OmitFence() {
	a.core.onReturn = func(now time.Time) {
		a.core.liveness.Unfence(now)
		a.core.recovery.fenceLifted(now)
	}
	if a.core.liveness.Fenced() {
		a.core.onReturn(a.now().Round(0))
	}
}

// OmitAgreement has a peer reclaim ranges without a vote.
func (a *Allocator) OmitAgreement() {
	a.core.roster.Quorum = func(liveness.View, func(peer.Name) bool) bool { return true }
}

// OmitEpochs has a peer reclaim ranges without a new epoch.
func (a *Allocator) OmitEpochs() {
	a.core.recovery.takeRanges = func(r *ring.Ring, from, to peer.Name, _ uint64) (*ring.Ring, []addr.Range) {
		return r.Transfer(from, to)
	}
}

// OmitSafeQuorum has a vote ignore the number of reachable peers.
func (a *Allocator) OmitSafeQuorum() { a.core.boot.defaultQuorum = a.core.boot.targetQuorum }

// GossipedRing returns the ring that other peers receive.
func (a *Allocator) GossipedRing() *ring.Ring { return a.published.Load().state.Ring }

// GossipedPromises returns the promises that other peers receive.
func (a *Allocator) GossipedPromises() map[peer.Name]wire.Proposal {
	return a.published.Load().state.Reclaim.Promises
}

// GossipedSubnets returns the subnets in use that other peers receive.
func (a *Allocator) GossipedSubnets() (list []netip.Prefix) {
	for _, s := range a.published.Load().state.Subnets {
		list = append(list, s.Prefix)
	}
	return list
}

// Receiver returns the allocator as the bus sees it.
func (a *Allocator) Receiver() gossip.Receiver { return receiver{a} }
