package station

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// owner is the name under which the allocator records the address.
const owner = "station"

const (
	// guesses is the number of candidate addresses that a station derives from its peer name.
	guesses = 4
	// attempts is the number of further candidates, which are taken from ranges whose owners report
	// free addresses.
	attempts = 32
	// spare is the number of released single-address ranges at which new stations start to prefer
	// them. Claiming an address from a larger range splits that range permanently, and every peer
	// stores the list of ranges, so reuse keeps the ring small.
	spare = 64
	// ringDelay is how long a station waits for another peer's ring before it considers creating
	// the ring itself.
	ringDelay = 500 * time.Millisecond
	// topologyDelay is how long a station waits for the topology after the ring has arrived.
	// topologyInterval is the polling interval during that wait.
	topologyDelay    = 500 * time.Millisecond
	topologyInterval = 5 * time.Millisecond
	// lastResort is the timeout for each claim, and for the ordinary allocation that follows if all
	// claims fail.
	lastResort = 3 * time.Second
)

// allocate obtains the station's address. It claims a specific address if it can, because the owner
// then transfers only that address. For an ordinary allocation, the owner would donate a large part
// of its free range, which suits a host with many containers. The first candidates are derived from
// the peer name, so that a restarted station gets the same address.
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

// exhausted returns an error that wraps ErrExhausted. If some peer still has free addresses, the
// error names that peer and says why it did not grant an address.
func (n *Node) exhausted() error {
	most, why := ipam.Entry{Free: 2}, "is unreachable" // the network and broadcast addresses count as free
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

// claim claims an address, with a timeout in case its owner does not respond.
func (n *Node) claim(ctx context.Context, a netip.Prefix) error {
	ctx, cancel := context.WithTimeout(ctx, lastResort)
	defer cancel()
	return n.ipam.Claim(ctx, owner, a)
}

// errNoRing means that this station has to create the address ring itself.
var errNoRing = errors.New("the address range is not initialized yet")

// waitRing waits until the address ring exists. Daemons create the ring by consensus. If the mesh
// consists only of stations, the station with the lowest peer name must create it, and waitRing
// returns errNoRing on that station.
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
		others := slices.ContainsFunc(members, func(m gossip.Member) bool { return !m.Name.IsStation() || m.Name < n.peer })
		if !others && len(members) > 1 {
			return errNoRing
		}
	}
}

func isReachable(e ipam.Entry) bool { return e.IsKnownPeer }

// reachesOwner waits until the peer that owns an address is reachable, and returns false if ctx is
// done first. It has to wait because the ring may arrive before the topology.
func (n *Node) reachesOwner(ctx context.Context, a netip.Prefix) bool {
	for !n.ranges(isReachable).contain(a.Addr()) {
		if backoff.Sleep(ctx, topologyInterval) != nil {
			return false
		}
	}
	return true
}

// previous returns an address from a range that this peer already owns. The station owns a range if
// it created the network, or if an earlier run without Config.Dir was killed.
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

// returned returns some of the addresses that other stations have released. It returns nil while
// there are fewer than spare such addresses.
func (n *Node) returned() []netip.Prefix {
	l := n.ranges(func(e ipam.Entry) bool {
		return e.IsKnownPeer && e.Size == 1 && e.Free == 1 && e.Version < 1<<31 // a higher version leaves little room for further reclaims
	})
	if len(l) < spare {
		return nil
	}
	first := int(n.peer % peer.Name(len(l))) // stations that start together should claim different addresses
	return append(n.guessesIn(l), slices.Concat(l[first:], l[:first]).free(guesses)...)
}

// guessesIn derives candidate addresses from the peer name, and returns the candidates that lie in
// l.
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

// confirm claims the address of a previous run. That takes several seconds, because a majority of
// the peers must confirm that no other host has been given the address, so the station uses the
// address in the meantime. A conflict makes the node fail. It is possible only if the station was
// absent for a day, and its neighbour has not yet learned that the address was reclaimed.
func (n *Node) confirm(a netip.Prefix) error {
	if err := n.ipam.Claim(context.Background(), owner, a); errors.Is(err, ipam.ErrConflict) {
		return err
	}
	return nil // any other error means that the allocator has stopped
}

// failIfAddressLost makes the node fail if another host turns out to use its address. That can happen after
// the machine has slept for longer than the reclaim delay.
func (n *Node) failIfAddressLost() error {
	if n.ipam.WaitLost(context.Background(), owner) != nil {
		return nil // the allocator has stopped
	}
	return fmt.Errorf("station: address %s was reclaimed: %w; join again", n.Addr(), ipam.ErrConflict)
}
