package ipam

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// successorTimeout is how long TryRelease waits for a response, which takes a round trip and a commit.
	successorTimeout = time.Second
	// maxSuccessors is how many hosts TryRelease asks at once, in case some of them have just failed.
	maxSuccessors = 3
)

// TryRelease is like [Allocator.Release], but only if a host responds within a second that can be expected to
// keep the ranges. It reports whether it has released them, and changes nothing otherwise. Use it when no
// operator has checked that the rest of the cluster is running, for example when an autoscaler stops a host.
//
// The successor is never a leaf, an [Observer] or a Weave Net peer. Neither is it a host that has called
// PrepareRestart on its mesh.Router. Call PrepareRestart before TryRelease, so that hosts which stop together
// do not leave their ranges to each other.
func (a *Allocator) TryRelease(ctx context.Context) (released bool, err error) {
	to, err := a.findSuccessor(ctx)
	if err != nil {
		return false, fmt.Errorf("ipam: release: %w", err)
	}

	// The successor's ring may have given us a reason to doubt our own ring.
	a.mu.Lock()
	if a.ended || !a.mayDonate() || !slices.Contains(a.core.transfers.recipients(), to) {
		a.unlock()
		return false, nil
	}
	a.core.release(to)
	b := a.pending()
	a.unlock()

	if err := a.committed(ctx, b); err != nil {
		return true, fmt.Errorf("ipam: release: %w", err)
	}
	return true, nil
}

// findSuccessor returns a possible recipient of our ranges that responds and is not stopping, or 0. The mesh takes
// a minute to drop a silent host, so only a response shows that a host is running.
func (a *Allocator) findSuccessor(ctx context.Context) (peer.Name, error) {
	var hosts []peer.Name
	if err := a.change(func(c *core) { hosts = c.transfers.recipients() }); err != nil {
		return 0, err
	}
	hosts = slices.DeleteFunc(hosts, a.isStopping)
	hosts = hosts[:min(len(hosts), maxSuccessors)]

	query := &ringQuery{missing: slices.Clone(hosts), responded: make(chan peer.Name, len(hosts))}
	err := a.change(func(c *core) {
		c.query = query
		c.out.queryAll(hosts)
	})
	if err != nil {
		return 0, err
	}

	timeout := time.After(successorTimeout)
	for range hosts {
		select {
		case p := <-query.responded:
			if !a.isStopping(p) {
				return p, nil
			}
		case <-timeout:
			return 0, nil
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	return 0, nil
}

// isStopping reports whether a peer has left the mesh, or has announced that it is about to. The caller must not
// hold mu, because the bus may block.
func (a *Allocator) isStopping(p peer.Name) bool {
	if _, isMember := a.bus.Member(p); !isMember {
		return true
	}

	bus, ok := a.bus.(gossip.RestartBus)
	return ok && bus.Restarting(p)
}

// A ringQuery waits for the rings of some hosts.
type ringQuery struct {
	missing   []peer.Name
	responded chan peer.Name // has room for all hosts
}

// receive records that a peer has sent its ring, and that we have merged it. q may be nil.
func (q *ringQuery) receive(from peer.Name) {
	if q == nil {
		return
	}

	if i := slices.Index(q.missing, from); i >= 0 {
		q.missing = slices.Delete(q.missing, i, i+1)
		q.responded <- from
	}
}
