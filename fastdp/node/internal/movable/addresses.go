package movable

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// An address does not change its place in the ring when its workload moves, because that would add tokens to the
// ring. Instead, every host excludes the address from allocation. The host that owns the surrounding range also
// keeps the address allocated, so that it never gives the address to a station or to Weave Net.

const (
	// holdInterval is how soon a host notices that it has gained or lost a range with a reserved address.
	holdInterval = 10 * time.Second
	// allocatorTimeout limits the wait for an allocator that needs other peers.
	allocatorTimeout = 5 * time.Second
)

// IsHolder reports whether an owner in the allocator stands for workloads on other hosts, or for a shared gateway.
func IsHolder(owner string) bool { return strings.HasPrefix(owner, workload.MovableID) }

// Reserved returns the addresses of all live records and the expected addresses, in any order.
func (d *Directory) Reserved() []netip.Addr {
	expected := d.expected()

	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.AppendSeq(expected, maps.Keys(d.byAddr))
}

// exclude keeps the IPv4 allocator away from the reserved addresses.
func (d *Directory) exclude() {
	if d.cfg.Networks != nil {
		d.cfg.Networks.Reserve(d.Reserved())
	}
}

// NetworksChanged tells d that networks may have been created or removed. It does not block.
func (d *Directory) NetworksChanged() { chans.Wake(d.holdDue) }

// Release frees the addresses that this host has allocated to a workload which has left. Addresses that are still
// reserved pass to the holder.
func (d *Directory) Release(ctx context.Context, id string) error {
	if err := d.holding.Acquire(ctx, 1); err != nil {
		return err
	}
	defer d.holding.Release(1)
	ctx, cancel := context.WithTimeout(ctx, allocatorTimeout)
	defer cancel()
	for _, addr := range d.cfg.Pools.Addresses(id) {
		d.exclude()
		if err := d.cfg.Pools.Free(ctx, id, addr.Addr()); err != nil {
			return err
		}
		if addr.Addr().Is6() && d.WithAddress(addr.Addr()).Live() { // the IPv6 allocator has no exclusions
			if err := d.cfg.Pools.Claim(ctx, workload.MovableID, addr); err != nil {
				return err
			}
		}
		chans.Wake(d.holdDue)
	}
	return d.cfg.Pools.FreeAll(ctx, id) // the allocator also lists addresses in ranges that it has lost
}

// unhold frees the addresses of a record that has ended, without waiting for holdAddresses.
func (d *Directory) unhold(ctx context.Context, addrs []netip.Prefix) (err error) {
	if err := d.holding.Acquire(ctx, 1); err != nil {
		return err
	}
	defer d.holding.Release(1)
	ctx, cancel := context.WithTimeout(ctx, allocatorTimeout)
	defer cancel()

	d.exclude()
	for _, addr := range d.cfg.Pools.Addresses(workload.MovableID) {
		if slices.Contains(addrs, addr) && !d.WithAddress(addr.Addr()).Live() {
			err = errors.Join(err, d.cfg.Pools.Free(ctx, workload.MovableID, addr.Addr()))
		}
	}
	return err
}

// holdAddresses follows the records and the ring until ctx is canceled.
func (d *Directory) holdAddresses(ctx context.Context) {
	if d.WaitSync(ctx) != nil {
		return
	}
	for active := true; ; {
		var retry <-chan time.Time
		reserved := len(d.Reserved()) > 0
		if active || reserved { // most clusters have no records, and need no timer
			err := d.hold(ctx)
			if err != nil {
				d.cfg.Log.Debug("addresses of movable workloads not held", "err", err)
			}
			active = reserved || err != nil
			retry = time.After(holdInterval)
		}
		select {
		case <-d.holdDue:
			active = true
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

// hold allocates the reserved addresses in this host's ranges, and frees the addresses that it need not hold.
func (d *Directory) hold(ctx context.Context) (err error) {
	if err := d.holding.Acquire(ctx, 1); err != nil {
		return err
	}
	defer d.holding.Release(1)
	ctx, cancel := context.WithTimeout(ctx, allocatorTimeout)
	defer cancel()
	self, ring := d.cfg.Bus.Self().Name, d.readRing()
	err = d.endGateways(ring)
	d.exclude()

	owners := d.owners()
	for _, h := range ring.lost {
		owners[h.Addr.Addr()] = cmp.Or(owners[h.Addr.Addr()], h.Owner)
	}
	for addr, owner := range owners {
		r, successor := d.WithAddress(addr), ring.entryOf(addr).Peer
		ended := IsHolder(owner) && !r.Live()
		reclaimed := (IsHolder(owner) || owner == r.ID) && successor != self && d.holds(successor)
		if ended || reclaimed {
			err = errors.Join(err, d.cfg.Pools.Free(ctx, owner, addr))
		}
	}
	for _, r := range d.list(Record.Live) {
		for _, addr := range r.Addresses {
			if ring.entryOf(addr.Addr()).Peer != self && ipam.BlockOwner(addr.Addr()) != self {
				continue
			}
			if owners[addr.Addr()] == "" {
				err = errors.Join(err, d.cfg.Pools.Claim(ctx, workload.MovableID, addr))
			}
			if !d.holds(self) {
				err = errors.Join(err, d.shared.Set(holderKey+self.String(), nil, gossip.WhileMember()))
			}
		}
	}
	return errors.Join(err, d.reviewGateways(ctx, ring))
}

// holds reports whether a member has announced that it holds the reserved addresses in its ranges.
func (d *Directory) holds(name peer.Name) bool {
	_, announced := d.shared.Get(holderKey + name.String())
	return announced
}

// owners returns the owner of each address that this host has allocated.
func (d *Directory) owners() map[netip.Addr]string {
	owners := map[netip.Addr]string{}
	for _, o := range d.cfg.Pools.Owners() {
		for _, p := range o.Addrs {
			owners[p.Addr()] = o.Owner
		}
	}
	return owners
}

// A ring is a snapshot of the IPv4 ranges.
type ring struct {
	universe netip.Prefix
	entries  []ipam.Entry   // sorted by their first address
	lost     []ipam.Holding // the allocations of this host that a reclaiming host has too
}

func (d *Directory) readRing() ring {
	if d.cfg.Pools.V4 == nil {
		return ring{}
	}
	status := d.cfg.Pools.V4.Status()
	universe, _ := netip.ParsePrefix(status.Range) // the allocator has formatted it
	return ring{universe, status.Entries, status.Lost}
}

// entryOf returns the range that contains an address, or the zero Entry.
func (r ring) entryOf(addr netip.Addr) ipam.Entry {
	next := sort.Search(len(r.entries), func(i int) bool {
		first, _ := netip.ParseAddr(r.entries[i].Token) // the allocator has formatted it
		return addr.Less(first)
	})
	if next == 0 || !r.universe.Contains(addr) {
		return ipam.Entry{}
	}
	return r.entries[next-1]
}
