package hostaddr

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Keeper allocates the host's address, replaces addresses that the host has lost to another peer, and frees
// addresses that the host no longer uses.
type Keeper struct {
	Set    *Set
	Self   peer.Name
	Expose bool // node.Settings.Expose
	Pools  overlayip.Pools
	Names  *dns.Table // nil if DNS is disabled
	Log    *slog.Logger
}

const (
	firstExposeRetry = time.Second
	lastExposeRetry  = time.Minute
	// rangeInterval is how often the IPv6 range is checked. It changes only when two clusters merge.
	rangeInterval = 5 * time.Second
)

// Former returns the addresses that the host has when the node starts, or that are allocated to it.
func (k *Keeper) Former() []netip.Prefix {
	return union(k.Pools.Addresses(overlayip.HostID), k.Set.Taken())
}

// Run configures the host's addresses, and replaces any address that is later lost to another host,
// until ctx is canceled. Former is the result of an earlier call to [Keeper.Former].
func (k *Keeper) Run(ctx context.Context, former []netip.Prefix) error {
	for ctx.Err() == nil {
		k.tryExposures(ctx, former)
		wait, cancel := context.WithCancel(ctx)
		var watching sync.WaitGroup
		watching.Go(func() { k.awaitLoss(wait); cancel() })
		watching.Go(func() { k.awaitLoss6(wait); cancel() })
		watching.Wait()
		former = k.Set.Taken()
	}
	return nil
}

// awaitLoss returns when another host turns out to be using one of this host's addresses, or when ctx
// is canceled.
func (k *Keeper) awaitLoss(ctx context.Context) {
	if k.Pools.V4 == nil || k.Pools.V4.WaitLost(ctx, overlayip.HostID) != nil {
		<-ctx.Done() // without address space, there is nothing to lose
	}
}

// awaitLoss6 returns when the range has changed and no longer contains the host's IPv6 address, or
// when ctx is canceled.
func (k *Keeper) awaitLoss6(ctx context.Context) {
	if k.Pools.V6 == nil {
		<-ctx.Done()
		return
	}
	ofHost := func(h ipam.Holding) bool { return h.Owner == overlayip.HostID }
	for backoff.Sleep(ctx, rangeInterval) == nil {
		if slices.ContainsFunc(k.Pools.V6.Status().Outdated, ofHost) {
			return
		}
	}
}

// tryExposures calls expose until it succeeds or ctx is canceled.
func (k *Keeper) tryExposures(ctx context.Context, former []netip.Prefix) {
	retry := backoff.Delay{Min: firstExposeRetry, Max: lastExposeRetry}
	for {
		err := k.expose(ctx, former)
		if errors.Is(err, ipam.ErrReleased) {
			err = nil // the address space was released, so the host gets no address
		}
		if ctx.Err() == nil {
			k.Set.setTrouble(err)
		}
		if err == nil || ctx.Err() != nil {
			return
		}
		wait := retry.Next()
		k.Log.Warn("host address not configured, retrying", "err", err, "retry", wait)
		if backoff.Sleep(ctx, wait) != nil {
			return
		}
	}
}

// expose verifies the host's addresses, allocates an address if Expose is set, and frees the unused former addresses.
func (k *Keeper) expose(ctx context.Context, former []netip.Prefix) error {
	if err := k.replaceLost(ctx); err != nil {
		return err
	}
	if k.Expose {
		addrs, err := k.Pools.Allocate(ctx, overlayip.HostID, netip.Prefix{})
		if err != nil {
			return fmt.Errorf("allocate an address for the host: %w", err)
		}
		for _, addr := range addrs {
			before := k.Set.Addresses()
			if err := k.Set.setFlag(addr); err != nil {
				return err
			}
			for _, old := range before {
				if !overlayip.Has(k.Set.Addresses(), old.Addr()) {
					k.moveNames(old, addr)
				}
			}
			k.Log.Info("host address configured", "addr", addr)
		}
	}
	return k.freeExposures(ctx, former)
}

const (
	// replaceTime limits the allocation of a replacement for an address that the host has lost.
	replaceTime = 10 * time.Second
	// contactTime is the timeout of awaitContact.
	contactTime = 30 * time.Second
	// contactInterval is how often awaitContact checks the ring.
	contactInterval = 100 * time.Millisecond
)

// replaceLost checks the host's addresses against the other peers, which may have taken over its
// address space while it was away. It replaces the addresses that another host is using, and then
// lets the Set put the stored addresses on the bridge.
func (k *Keeper) replaceLost(ctx context.Context) error {
	if !k.Pools.Enabled() {
		return nil
	}
	lost, err := k.Pools.Verify(ctx, overlayip.HostID)
	if err != nil {
		return err
	}

	if slices.ContainsFunc(k.Set.Addresses(), k.Set.isReleased) {
		if err := k.awaitContact(ctx); err != nil {
			return fmt.Errorf("get the host's addresses back: %w", err)
		}
	}

	for _, addr := range k.Set.Addresses() {
		subnet, err := addr.Masked(), ipam.ErrConflict
		if addr.Addr().Is6() && overlayip.Has(lost, addr.Addr()) {
			if !k.Pools.Range6().Contains(addr.Addr()) {
				_, subnet = k.Pools.V6.Prefixes()
			}
		} else {
			err = k.Pools.Claim(ctx, overlayip.HostID, addr) // fails for an address that Verify has freed
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil && !errors.Is(err, ipam.ErrConflict) && k.Set.isReleased(addr) {
			return err
		}
		if !errors.Is(err, ipam.ErrConflict) || k.allocatedHere(addr.Addr()) {
			continue
		}

		why := "another host is using it"
		if errors.Is(err, gossip.ErrUnreachable) {
			why = "the host that owns its range is unreachable"
		} else if subnet != addr.Masked() {
			why = "the range has changed"
		}
		if err := k.replace(ctx, addr, subnet, why); err != nil {
			return err
		}
	}
	return k.Set.release()
}

// awaitContact waits until a host that owns addresses is reachable. Without this wait, a claim could time out just
// before the links return, and the host would replace an address that is still free.
func (k *Keeper) awaitContact(ctx context.Context) error {
	if k.Pools.V4 == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, contactTime)
	defer cancel()
	reachable := func(e ipam.Entry) bool { return e.IsKnownPeer }
	for {
		if ring := k.Pools.V4.Status().Entries; len(ring) == 0 || slices.ContainsFunc(ring, reachable) {
			return nil
		}
		if backoff.Sleep(ctx, contactInterval) != nil {
			return errors.New("no host that owns addresses is reachable")
		}
	}
}

// replace allocates a replacement for addr in subnet. If the allocation fails, it removes addr from the host.
func (k *Keeper) replace(ctx context.Context, addr, subnet netip.Prefix, why string) error {
	limited, cancel := context.WithTimeout(ctx, replaceTime) // the subnet may be full, or too small for an allocation
	defer cancel()
	allocated, err := k.Pools.Allocate(limited, overlayip.HostID, subnet)
	next := cmp.Or(allocated...)
	if ctx.Err() != nil {
		return ctx.Err()
	}

	// A host that has left owns no range, so it must wait for a peer that does.
	if err != nil && k.Set.isReleased(addr) && k.Pools.V4.Shortage(subnet) != "" {
		return fmt.Errorf("get the host's address %s back: %w", addr, err)
	}

	if err != nil {
		k.Log.Warn("host address removed: "+why, "addr", addr, "err", err)
		err = k.Set.Remove(addr)
	} else if err = k.Set.replace(addr, next); err == nil {
		k.Log.Warn("host address replaced: "+why, "addr", addr, "new_addr", next)
	}
	k.moveNames(addr, next)
	return err
}

// allocatedHere reports whether any owner on this host has the address.
func (k *Keeper) allocatedHere(addr netip.Addr) bool {
	return slices.ContainsFunc(k.Pools.Owners(), func(o ipam.Owned) bool { return overlayip.Has(o.Addrs, addr) })
}

// freeExposures frees the former addresses that the host no longer has. It leaves newer allocations alone, because
// clients of Weave Net's API allocate an address before they expose it.
func (k *Keeper) freeExposures(ctx context.Context, former []netip.Prefix) error {
	keep := k.Set.Taken()
	for _, addr := range former {
		if overlayip.Has(keep, addr.Addr()) {
			continue
		}
		if err := k.Pools.Free(ctx, overlayip.HostID, addr.Addr()); err != nil {
			return fmt.Errorf("free the host's former address %s: %w", addr, err)
		}
	}
	return nil
}

// moveNames moves the host's DNS names from one address to another. If to is invalid, it withdraws them.
func (k *Keeper) moveNames(from, to netip.Prefix) {
	if k.Names == nil {
		return
	}
	for _, e := range k.Names.Search(from.Addr().String()) {
		if e.Origin != k.Self || e.Owner != overlayip.HostID || !to.IsValid() {
			continue
		}
		if err := k.Names.Register(e.Hostname, overlayip.HostID, to.Addr()); err != nil {
			k.Log.Warn("host name not registered for the new address", "name", e.Hostname, "addr", to, "err", err)
		}
	}
	k.Names.Unregister(dns.Match{Owner: overlayip.HostID, Addr: from.Addr()})
}
