package addon

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	failures "k8s.io/apimachinery/pkg/api/errors"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// A deleted node keeps its address space while the mesh still reaches it, and nodes are often
	// powered off just after their deletion. Attempts therefore repeat after firstReclaim, and the
	// interval doubles up to reclaimInterval.
	firstReclaim    = 10 * time.Second
	reclaimInterval = 5 * time.Minute
	// maxDelay spreads the work of the nodes after a deletion.
	maxDelay = 5 * time.Second
	// minShare is how many deleted nodes one node takes at a time. With less, hundreds of nodes would compete for them.
	minShare = 16
	// maxShare keeps the locks of one node within lockSpace.
	maxShare = 128
)

// reclaim registers this node and reclaims the address space of deleted nodes, until ctx is canceled.
// The caller must wait until the list of nodes is synced.
func (n *nodes) reclaim(ctx context.Context) {
	// A registered node counts as holding the ring. It need not be ready, because its own address may
	// have to come from the space of a deleted node.
	for !n.daemonHasRing(ctx) {
		if backoff.Sleep(ctx, firstRetry) != nil {
			return
		}
	}

	scheduleReclaims(ctx, n.deleted, func() bool {
		n.persist(ctx, "address ranges of deleted nodes not reclaimed", n.reclaimOnce)
		return n.unreclaimed
	})
}

// daemonHasRing reports whether the daemon has an address ring that it can rely on, or needs no ring.
func (a *Addon) daemonHasRing(ctx context.Context) bool {
	r, err := a.daemon.ReportOf(ctx, api.Query{Allocators: true})
	if err != nil || r.IPAM == nil {
		return err == nil
	}
	return len(r.IPAM.Entries) > 0 && !r.IPAM.Suspect && !r.IPAM.Fenced
}

// scheduleReclaims calls attempt now, after each deletion, and every reclaimInterval. While attempt
// reports deleted nodes that still have address space, the interval is shorter.
func scheduleReclaims(ctx context.Context, deleted <-chan struct{}, attempt func() (unreclaimed bool)) {
	retry := backoff.Delay{Min: firstReclaim, Max: reclaimInterval}
	for ctx.Err() == nil {
		interval := reclaimInterval
		if attempt() {
			interval = retry.Next()
		}
		select {
		case <-ctx.Done():
		case <-time.After(interval):
		case <-deleted:
			retry.Reset()
			_ = backoff.Sleep(ctx, rand.N(maxDelay))
		}
	}
}

// reclaimOnce registers this node, and reclaims the space of registered ones that are gone, unless the mesh still reaches them. All nodes do
// so at the same time. So each reserves its share in one update, since an update fails if another node was faster.
func (n *nodes) reclaimOnce(ctx context.Context) error {
	report, err := n.daemon.ReportOf(ctx, api.Query{Peers: true})
	if err != nil {
		return err
	}

	self := member{report.Router.Name.String(), n.Node}
	live := n.names()
	reached := map[string]bool{}
	for _, p := range report.Router.Peers {
		reached[p.Name.String()] = p.Name != report.Router.Name
	}

	var mine []member
	err = n.register(ctx, func(r *register) {
		r.enter(self)
		r.dropOutdatedReports(live, reached)
		mine, n.unreclaimed = r.reserveShare(self, live, reached)
	})
	if err != nil || len(mine) == 0 {
		return err
	}

	kept := map[member]bool{}
	for _, m := range mine {
		kept[m] = !n.takeOver(ctx, m)
		if !kept[m] {
			chans.Wake(n.deleted) // to see whether others are left
		}
	}

	return n.register(ctx, func(r *register) {
		for _, m := range mine {
			if kept[m] {
				r.unlock(m.PeerName)
			} else {
				r.remove(m)
			}
		}
	})
}

// reserveShare locks and returns the members that self should take over now. live holds the names of the Nodes, and reached
// the peers that the mesh reaches. unreclaimed reports whether the register lists any peer whose node is gone.
func (r *register) reserveShare(self member, live, reached map[string]bool) (mine []member, unreclaimed bool) {
	// A cloned node may have registered with the peer name of the original before it renamed itself.
	elsewhere := map[string]bool{}
	for _, m := range r.members {
		if live[m.NodeName] && m.NodeName != self.NodeName {
			elsewhere[m.PeerName] = true
		}
	}

	// The former peer of a reimaged node is gone too, although its Node exists.
	unreclaimed = slices.ContainsFunc(r.members, func(m member) bool {
		former := m.NodeName == self.NodeName && m != self && !elsewhere[m.PeerName]
		return former || !live[m.NodeName]
	})

	gone := slices.DeleteFunc(slices.Clone(r.members), func(m member) bool {
		return m == self || reached[m.PeerName] || elsewhere[m.PeerName]
	})
	share := min(max(minShare, len(gone)/max(len(live), 1)), maxShare)
	for _, m := range gone {
		if len(mine) < share && r.lock(m.PeerName, self.PeerName) {
			mine = append(mine, m)
		}
	}
	return mine, unreclaimed
}

// takeOver takes over the space of a peer. It fails if the mesh still reaches the peer, or if its node exists: the followed list may be older
// than the register, which a new node has entered.
func (n *nodes) takeOver(ctx context.Context, m member) (done bool) {
	if m.NodeName != n.Node {
		if err := n.api.core.Get().Resource("nodes").Name(m.NodeName).Do(ctx).Error(); !failures.IsNotFound(err) {
			return false
		}
	}
	text, err := n.daemon.TakeOver(ctx, m.PeerName)
	if err != nil && !notFound(err) {
		n.Log.Warn("address ranges of deleted node not reclaimed", "node", m.NodeName, "peer", m.PeerName, "err", err)
		return false
	}
	n.Log.Info("address ranges of deleted node reclaimed", "node", m.NodeName, "peer", m.PeerName, "result", strings.TrimSpace(text))
	return true
}
