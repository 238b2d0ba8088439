package station

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// owner is the name under which the allocator records the address.
const owner = "station"

const (
	// guesses is how many addresses a station asks for that follow from its peer name.
	guesses = 4
	// attempts is how many it asks for after these in ranges of which the owner reports free addresses.
	attempts = 32
	// spare is how many addresses that programs have returned may lie unused until new programs take these first. An address that is taken
	// out of a larger range divides it for good, and all peers keep a list of the ranges.
	spare = 64
	// ringDelay is how long a program waits for the ring of a peer until it considers making one.
	ringDelay = 500 * time.Millisecond
	// topologyDelay is how long the topology may take after the ring, and topologyInterval how often it is looked at.
	topologyDelay    = 500 * time.Millisecond
	topologyInterval = 5 * time.Millisecond
	// lastResort is how long it waits for one peer: for an address, or for a part of what little is left of its range.
	lastResort = 3 * time.Second
)

// allocate gets one address. It claims a certain one instead of having any allocated: peers then grant that address only, where
// they would share their free range with a peer that needs addresses for many containers. Which one follows from the peer name,
// so that the next run has it again.
func (n *Node) allocate(ctx context.Context) (netip.Prefix, error) {
	if _, err := n.ipam.Verify(ctx, owner); err != nil { // a stored address may have been reclaimed and reused
		return netip.Prefix{}, err
	}
	if held := n.ipam.Lookup(owner, netip.Prefix{}); len(held) > 0 && held[0].Bits() == n.cfg.Network.Bits() {
		return n.ipam.Allocate(ctx, owner, netip.Prefix{}) // waits until it is confirmed
	}
	if err := n.waitRing(ctx); err != nil {
		return netip.Prefix{}, err
	}
	if err := n.leaveNamed(ctx); err != nil {
		return netip.Prefix{}, err
	}
	if a, ok := n.previous(); ok && !n.isNamed(a) {
		n.parts.Go(func() error { return n.confirm(a) })
		return a, nil
	}
	limited, cancel := context.WithTimeout(ctx, topologyDelay)
	defer cancel()
	all := n.ranges(func(ipam.Entry) bool { return true })
	list := slices.DeleteFunc(n.guessesIn(all), func(a netip.Prefix) bool { return !n.reachesOwner(limited, a) })
	for _, a := range slices.Concat(n.returned(), list, n.ranges(isReachable).free(attempts)) {
		if n.isNamed(a) {
			continue
		}
		err := n.claim(ctx, a)
		if silent := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil; !silent && !errors.Is(err, ipam.ErrConflict) {
			return a, err
		}
	}
	limited, cancel = context.WithTimeout(ctx, lastResort)
	defer cancel()
	a, err := n.ipam.Allocate(limited, owner, netip.Prefix{})
	if errors.Is(err, ipam.ErrExhausted) && ctx.Err() == nil {
		err = n.exhausted()
	}
	return a, err
}

// exhausted returns ErrExhausted. If a peer has free addresses, it says which, and why that has granted none.
func (n *Node) exhausted() error {
	most, why := ipam.Entry{Free: 2}, "is unreachable" // more than the addresses of the network and of broadcast
	for _, e := range n.ipam.Status().Entries {
		if e.Free > most.Free {
			most = e
		}
	}
	switch {
	case most.Peer == 0:
		return fmt.Errorf("%w %s", ipam.ErrExhausted, n.cfg.Network)
	case most.IsKnownPeer:
		why = "does not respond; check its status"
	}
	return fmt.Errorf("%w %s: %s (%s) has free addresses but %s", ipam.ErrExhausted, n.cfg.Network, most.Nickname, most.Peer, why)
}

// claim claims an address. The peer that has to grant it may not answer.
func (n *Node) claim(ctx context.Context, a netip.Prefix) error {
	ctx, cancel := context.WithTimeout(ctx, lastResort)
	defer cancel()
	return n.ipam.Claim(ctx, owner, a)
}

// errNoRing means that this program has to divide the address range itself.
var errNoRing = errors.New("the address range is not initialized yet")

// waitRing waits until the address range is divided. Daemons do that among themselves. If there are only programs in the mesh, it is
// up to the one with the lowest peer name.
func (n *Node) waitRing(ctx context.Context) error {
	for {
		limited, cancel := context.WithTimeout(ctx, ringDelay)
		err := n.ipam.Prime(limited)
		cancel()
		if err == nil {
			return nil
		}
		if faults := n.ipam.Status().Faults; len(faults) > 0 && errors.Is(err, context.DeadlineExceeded) {
			if ctx.Err() != nil {
				return fmt.Errorf("address ring rejected: %s; use the cluster's address range: %w", faults[0].Reason, ctx.Err())
			}
			continue // another peer may have a suitable ring, and a new ring would conflict with the rejected ring
		}
		if ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		members := n.router.Members()
		others := slices.ContainsFunc(members, func(m gossip.Member) bool { return !compose.IsStation(m.Name) || m.Name < n.peer })
		if !others && len(members) > 1 {
			return errNoRing
		}
	}
}

func isReachable(e ipam.Entry) bool { return e.IsKnownPeer }

// reachesOwner reports whether the peer is reachable that can grant an address. Until ctx ends it waits for that: the ring may
// arrive before the topology.
func (n *Node) reachesOwner(ctx context.Context, a netip.Prefix) bool {
	for !n.ranges(isReachable).contain(a.Addr()) {
		if backoff.Sleep(ctx, topologyInterval) != nil {
			return false
		}
	}
	return true
}

// previous returns an address in a range that the ring gives to this peer already: after a run that stored nothing, or as the founder.
func (n *Node) previous() (a netip.Prefix, ok bool) {
	ours := n.ranges(func(e ipam.Entry) bool { return e.Peer == n.peer })
	if list := n.guessesIn(ours); len(list) > 0 {
		return list[0], true
	}
	for _, r := range ours {
		if r.size == 1 {
			return n.at(r.start), true
		}
	}
	return a, false
}

// returned returns some addresses that programs have returned, if there are many.
func (n *Node) returned() []netip.Prefix {
	l := n.ranges(func(e ipam.Entry) bool {
		return e.IsKnownPeer && e.Size == 1 && e.Free == 1 && e.Version < 1<<31 // beyond, it was reclaimed so often that it soon cannot be any more
	})
	if len(l) < spare {
		return nil
	}
	first := int(n.peer % peer.Name(len(l))) // so that programs that start at the same time ask for different ones
	return append(n.guessesIn(l), slices.Concat(l[first:], l[:first]).free(guesses)...)
}

// guessesIn returns the addresses in some ranges that follow from the peer name.
func (n *Node) guessesIn(l ranges) (list []netip.Prefix) {
	hosts := uint64(1)<<(32-n.cfg.Network.Bits()) - 2
	for i := range guesses {
		h := fnv.New64a()
		_, _ = fmt.Fprintf(h, "%s %d", n.peer, i)
		if a := n.at(1 + h.Sum64()%hosts); l.contain(a.Addr()) {
			list = append(list, a)
		}
	}
	return list
}

// confirm has the allocator record the address of a previous run. That takes several seconds, since a majority of the peers has to
// confirm that no other host got the address. Only a program that was gone for a day can have lost it, and only if its neighbour
// has not heard of that. Then the node fails.
func (n *Node) confirm(a netip.Prefix) error {
	if err := n.ipam.Claim(context.Background(), owner, a); errors.Is(err, ipam.ErrConflict) {
		return err
	}
	return nil // other errors are those of an allocator that has ended
}

// failIfAddressLost makes the node fail if another host turns out to use its address. That can happen after
// the machine has slept for longer than the reclaim delay.
func (n *Node) failIfAddressLost() error {
	if n.ipam.WaitLost(context.Background(), owner) != nil {
		return nil // the allocator has stopped
	}
	return fmt.Errorf("station: address %s was reclaimed: %w; join again", n.Addr(), ipam.ErrConflict)
}
