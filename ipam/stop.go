package ipam

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// stopTimeout limits each of the two steps of PrepareStop. A step takes a round trip and up to two commits.
	stopTimeout = time.Second
	// maxStopQueries is how many hosts PrepareStop asks at once, in case some of them have just failed.
	maxStopQueries = 3
	// stopPoll is how often PrepareStop checks whether the hosts that it waits for have begun to stop too.
	// It also limits how often a host is asked again.
	stopPoll = 20 * time.Millisecond
)

var errNoResponse = errors.New("no response")

// PrepareStop gives free addresses to another host before this peer stops. Otherwise they would be unusable
// until this peer returns or its ranges are reclaimed, which soon exhausts a small subnet if hosts are
// replaced often. Call it just before you stop the allocator, while the bus is still running. For a peer that
// will never return, call [Allocator.Release] instead.
//
// PrepareStop affects only subnets of up to 4,096 addresses. running lists the addresses of the workloads that
// keep running meanwhile, whose subnets stay unchanged. In the other small subnets, this peer keeps its
// allocations, and enough free addresses for its peak use in the last 24 hours of operation. It can therefore
// start the same workloads again without reaching another peer.
//
// The recipient is a host that responds and is not a leaf, an [Observer] or a Weave Net peer. A mesh.Router
// also tells the allocator which hosts have called PrepareRestart, and those hosts get nothing. If there is no
// recipient or nothing to give, PrepareStop returns nil at once. Otherwise it takes two round trips, and two
// seconds at most.
//
// It is safe to stop after an error. Each range then belongs either to this peer or to the recipient, and the
// other peers learn which when this peer returns. If it never does, they reclaim the range.
func (a *Allocator) PrepareStop(ctx context.Context, running []netip.Addr) error {
	if err := a.prepareStop(ctx, running); err != nil {
		return fmt.Errorf("ipam: give back free addresses: %w", err)
	}
	return nil
}

func (a *Allocator) prepareStop(ctx context.Context, running []netip.Addr) error {
	var hosts []peer.Name
	err := a.change(func(c *core) { hosts = c.transfers.beginStop(running) })
	if err != nil {
		return err
	}

	// The mesh takes a minute to drop a silent host, so only a response shows that a host is there.
	hosts = slices.DeleteFunc(hosts, a.isStopping)
	hosts = hosts[:min(len(hosts), maxStopQueries)]
	to, err := a.awaitRing(ctx, hosts, func(*ring.Ring) bool { return true })
	if to == 0 {
		return err
	}

	var moved []addr.Range
	err = a.change(func(c *core) {
		if a.mayDonate() {
			moved = c.transfers.giveBackAtStop(to, running)
		}
	})
	if len(moved) == 0 {
		return err
	}

	// A peer stores a change before it sends it, so a ring with the grant proves that the grant is durable.
	_, err = a.awaitRing(ctx, []peer.Name{to}, func(theirs *ring.Ring) bool {
		return !slices.ContainsFunc(moved, func(r addr.Range) bool { return theirs.Owner(r.Start) == a.core.self })
	})
	return err
}

// awaitRing asks some hosts for their rings, and returns the first host whose ring is accepted. It ignores hosts
// that are stopping, and returns 0 and nil if that applies to all of them.
func (a *Allocator) awaitRing(ctx context.Context, hosts []peer.Name, accept func(*ring.Ring) bool) (peer.Name, error) {
	if len(hosts) == 0 {
		return 0, nil
	}

	ctx, cancel := context.WithTimeoutCause(ctx, stopTimeout, errNoResponse)
	defer cancel()
	poll := time.NewTicker(stopPoll)
	defer poll.Stop()

	query := &ringQuery{hosts: slices.Clone(hosts), accept: accept, accepted: make(chan peer.Name, len(hosts))}
	err := a.change(func(c *core) {
		c.stop.query = query
		c.out.queryAll(hosts)
	})
	if err != nil {
		return 0, err
	}

	for slices.ContainsFunc(hosts, func(p peer.Name) bool { return !a.isStopping(p) }) {
		select {
		case p := <-query.accepted:
			if !a.isStopping(p) {
				return p, nil
			}
		case <-poll.C:
			err = a.change(func(c *core) {
				c.out.queryAll(query.outdated)
				query.outdated = nil
			})
			if err != nil {
				return 0, err
			}
		case <-ctx.Done():
			return 0, context.Cause(ctx)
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

	bus, ok := a.bus.(interface{ Restarting(peer.Name) bool })
	return ok && bus.Restarting(p)
}

// stopState is the state of [Allocator.PrepareStop].
type stopState struct {
	begun    bool
	reserves []addr.Range // the subnets in which we have only our reserve left
	query    *ringQuery   // may be nil
}

// isReserve reports whether our free addresses in want are the reserve for the next start.
func (s *stopState) isReserve(want addr.Range) bool {
	return slices.ContainsFunc(s.reserves, func(r addr.Range) bool { return r.Covers(want) })
}

// A ringQuery waits for the rings of some hosts.
type ringQuery struct {
	hosts    []peer.Name // the hosts whose rings have not been accepted yet
	outdated []peer.Name // the hosts to ask again, because the query may have overtaken our update
	accept   func(*ring.Ring) bool
	accepted chan peer.Name // has room for all hosts
}

// receive handles a ring that a peer has sent and that we have merged. q may be nil.
func (q *ringQuery) receive(from peer.Name, theirs *ring.Ring) {
	if q == nil {
		return
	}

	switch i := slices.Index(q.hosts, from); {
	case i < 0:
	case q.accept(theirs):
		q.hosts = slices.Delete(q.hosts, i, i+1)
		q.accepted <- from
	case !slices.Contains(q.outdated, from):
		q.outdated = append(q.outdated, from)
	}
}

// beginStop returns the possible recipients of our free addresses, or nil if we have nothing to give.
func (tr *transfers) beginStop(running []netip.Addr) []peer.Name {
	tr.stop.begun = true
	if tr.recent.unsaved {
		tr.dirty.state = true
	}

	if _, ranges := tr.unneededAtStop(running); len(ranges) == 0 {
		return nil
	}
	return tr.recipients()
}

// unneededAtStop returns the small subnets without running workloads, and the addresses there to give back.
func (tr *transfers) unneededAtStop(running []netip.Addr) (subnets, ranges []addr.Range) {
	for _, s := range tr.smallSubnets() {
		if slices.ContainsFunc(running, s.contains) {
			continue
		}

		// A host needs an address of its own, and should not look like a station.
		least := 0
		if s.subnet == tr.subnet {
			least = 1
		}

		subnets = append(subnets, s.parts...)
		ranges = append(ranges, tr.unneeded(s, least)...)
	}
	return subnets, ranges
}

// giveBackAtStop gives the addresses that we do not need to a peer, and returns the ranges that have moved.
func (tr *transfers) giveBackAtStop(to peer.Name, running []netip.Addr) []addr.Range {
	if !slices.Contains(tr.recipients(), to) {
		return nil // its ring has given us a reason to doubt ours
	}

	subnets, ranges := tr.unneededAtStop(running)
	moved := tr.giveBack(to, ranges)
	if len(moved) == 0 {
		return nil
	}

	tr.stop.reserves = subnets
	tr.out.update(to) // it may be unable to apply a patch, and there is no time for another round trip
	tr.log.Info("free addresses given back", "peer", tr.name(to), "ranges", len(moved))
	return moved
}
