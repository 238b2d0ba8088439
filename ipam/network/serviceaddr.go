package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxCandidates finds a free address in a subnet that is 90% full with a probability of 99.9%.
	maxCandidates = 64
	// claimPause is the time for the record of a peer that has just claimed the same address to arrive.
	claimPause = 250 * time.Millisecond
	// maxDenials is how many candidates other peers may deny before a peer allocates any address instead.
	maxDenials = 8
	// windowSize is the number of addresses at the start of a peer's range among which it places virtual addresses.
	// Workloads get the lowest addresses too, so the rest of the range stays available for networks. The window is
	// not smaller, because a virtual address should seldom take an address that a user is about to assign by hand.
	windowSize = 256
	// silentDonorsTime is how long the allocator may wait for silent peers before it uses a reclaimed range.
	silentDonorsTime = 3 * time.Second
)

// serviceAllocator allocates the virtual IPv4 addresses of services.
type serviceAllocator struct {
	cluster  *cluster
	catalog  *catalog
	services *services
	leases   *leases
	ipam     *ipam.Allocator
	universe netip.Prefix // of ipam
	log      *slog.Logger

	noticed map[netip.Prefix]time.Time // when inherit first found each unclaimed address

	mu         sync.Mutex
	ranges     map[netip.Prefix]netip.Prefix // by subnet
	unverified []heldAddr                    // see unverified.go
}

// setRange implements [Registry.SetServiceRange].
func (a *serviceAllocator) setRange(subnet, within netip.Prefix) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.ranges, subnet.Masked())
	if within.IsValid() && covers(subnet, within) {
		a.ranges[subnet.Masked()] = within.Masked()
	}
}

// obtain returns the IPv4 address of a service. It allocates an address unless a peer holds one already.
func (a *serviceAllocator) obtain(ctx context.Context, k serviceKey) (netip.Addr, error) {
	for patience := time.Now().Add(leaseLife); ; {
		e, retiring, changed := a.services.want(k)
		if e.held && !retiring {
			return e.Addrs[0], nil
		}
		if !covers(a.universe, k.subnet) {
			return netip.Addr{}, fmt.Errorf("%w: the address range is %s", ipam.ErrOutOfRange, a.universe)
		}
		if err := cmp.Or(a.cluster.waitSync(ctx), awaitRing(ctx, a.ipam)); err != nil {
			return netip.Addr{}, err
		}
		if !retiring {
			a.restoreService(ctx, k)
			if a.services.update().entry(k).held {
				continue
			}
			// The wait for the lease is limited, because a second address does less harm than a failed call.
			if release, granted := a.leases.acquire(ctx, k); granted || time.Now().After(patience) {
				if err := a.allocate(ctx, k, release); err != nil {
					release()
					return netip.Addr{}, err
				}
				a.services.update()
				continue
			}
		}
		select {
		case <-changed:
		case <-time.After(claimPause):
		case <-ctx.Done():
			return netip.Addr{}, ctx.Err()
		}
	}
}

// obtainMissing allocates an IPv4 address for each service of this peer's backends that lacks an address,
// for example because the peer that held the address has left.
func (a *serviceAllocator) obtainMissing(ctx context.Context) {
	for _, k := range a.services.listUnheld() {
		_, _ = a.obtain(ctx, k) // the Service shows that it has no address, and the next pass retries
	}
}

// allocate gets an address for a service, unless another peer announces an address first. release ends
// the lease for the service.
func (a *serviceAllocator) allocate(ctx context.Context, k serviceKey, release func()) error {
	h := heldAddr{Service: k.name, Addr: k.subnet}
	if n, _ := a.catalog.table.Load().containing(k.subnet.Addr()); n.Subnet == k.subnet {
		h.Network = n.ID
	}
	a.mu.Lock()
	within := cmp.Or(a.ranges[k.subnet], k.subnet)
	a.mu.Unlock()
	ring, denials := a.ipam.Inspect().Ring().Ranges, 0
	silent := map[peer.Name]bool{} // the owners that have not granted a claim in time
	for addr := range a.addrsToClaim(k, within, ring) {
		if a.services.update().entry(k).held {
			return nil
		}
		h.Addr = netip.PrefixFrom(addr, k.subnet.Bits())
		owner := ownerOf(ring, addr)
		if !a.suits(h) || !a.cluster.responds(owner) || silent[owner] {
			continue
		}
		err := a.claim(ctx, h, owner, release)
		if err == nil {
			a.noteAllocated(h)
			return nil
		}
		if conflict, ok := errors.AsType[*ipam.ConflictError](err); ok && conflict.Owner != "" {
			continue // a local owner has the address
		}
		silent[owner] = errors.Is(err, context.DeadlineExceeded)
		if !errors.Is(err, ipam.ErrConflict) && !errors.Is(err, context.DeadlineExceeded) || backoff.Sleep(ctx, claimPause) != nil {
			return err
		}
		denials++
		if denials == maxDenials {
			break
		}
	}
	if a.services.update().entry(k).held {
		return nil
	}
	return a.allocateAny(ctx, h, within)
}

// claim claims an address in the range of a peer. A claim in this peer's own range may have to wait for the
// local disk. Other peers must not wait that long, so it releases the lease after holdTimeout.
func (a *serviceAllocator) claim(ctx context.Context, h heldAddr, owner peer.Name, release func()) error {
	timeout := holdTimeout
	if owner == a.cluster.self() {
		timeout = leaseLife
		timer := time.AfterFunc(holdTimeout, release)
		defer timer.Stop()
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return a.ipam.Claim(ctx, h.owner(), h.Addr)
}

// addrsToClaim yields the addresses to try for a service, best first. An address from another peer's range
// adds two permanent tokens to the ring. It is a candidate only if the user has limited the choice, or if this
// peer owns only single addresses, as a station does, and so must not take a range away from the hosts.
func (a *serviceAllocator) addrsToClaim(k serviceKey, within netip.Prefix, ring []ipam.Range) iter.Seq[netip.Addr] {
	list := a.services.table.former(k)

	// The previous owner of a reclaimed range may still use its first addresses. The allocator knows how to avoid them.
	unreclaimed := slices.DeleteFunc(slices.Clone(ring), func(r ipam.Range) bool { return r.Reclaimed })
	start, size := largestRange(unreclaimed, a.cluster.self(), within)
	_, largest := largestRange(ring, a.cluster.self(), a.universe)
	hashed := serviceKey{k.name, within}.candidate
	return func(yield func(netip.Addr) bool) {
		tried := map[netip.Addr]bool{}
		try := func(addr netip.Addr) bool {
			again := tried[addr]
			tried[addr] = true
			return again || yield(addr)
		}
		for _, addr := range list {
			if !try(addr) {
				return
			}
		}
		for i := 0; i < maxCandidates && size > 1; i++ {
			if !try(fromNumber(start + number(hashed(i))%min(size, windowSize))) {
				return
			}
		}
		for i := 0; i < maxCandidates && (largest <= 1 || within != k.subnet); i++ {
			if !try(hashed(i)) {
				return
			}
		}
	}
}

// largestRange returns the largest part of a subnet that lies in one range of a peer.
func largestRange(ring []ipam.Range, name peer.Name, subnet netip.Prefix) (start, size uint64) {
	first := number(subnet.Addr())
	for _, e := range ring {
		if e.Peer != name {
			continue
		}
		from, to := span(e)
		from, to = max(from, first), min(to, first+1<<(32-subnet.Bits()))
		if from < to && to-from > size {
			start, size = from, to-from
		}
	}
	return start, size
}

// allocateAny gets an address in a part of h's subnet after the candidates have failed. The allocator then asks
// other peers for a range, or has the address of an ended service released.
func (a *serviceAllocator) allocateAny(ctx context.Context, h heldAddr, within netip.Prefix) error {
	if within.Bits() > 30 { // the candidates have covered it
		return ipam.ErrExhausted
	}
	timeout := holdTimeout + silentDonorsTime
	if a.services.index.hasEnded() {
		timeout += forgetTimeout
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	got, err := a.ipam.Allocate(limited, h.owner(), within)
	if err != nil {
		return err
	}
	h.Addr = netip.PrefixFrom(got.Addr(), h.Addr.Bits())
	if h.Addr != got { // the stored prefix length identifies the service
		if err := cmp.Or(a.ipam.Free(ctx, h.owner(), got.Addr()), a.ipam.Claim(ctx, h.owner(), h.Addr)); err != nil {
			return err
		}
	}
	a.noteAllocated(h)
	return nil
}

func (a *serviceAllocator) noteAllocated(h heldAddr) {
	a.log.Info("service address allocated", "service", h.Service, "addr", h.Addr.Addr())
	h.Expires = time.Now().Add(keepUnserved).UnixMilli()
	a.services.add(h)
}

// suits reports whether an address suits its service.
func (a *serviceAllocator) suits(h heldAddr) bool {
	addr := h.Addr.Addr()
	if a.catalog.isExternal(addr) { // a claim ignores the allocator's exclusions
		return false
	}

	table := a.services.table
	if former, unclaimed := table.unclaimedAddrs()[addr]; unclaimed && former.key() != h.key() {
		return false
	}

	n, _ := a.catalog.table.Load().containing(addr)
	other, used := table.serviceOf(addr)
	isHost := h.Addr.Contains(addr.Prev()) && h.Addr.Contains(addr.Next()) // neither the first address nor the last
	return isHost && n.ID == h.Network && (!used || other.key() == h.key())
}

// ownerOf returns the peer that owns an address, or zero.
func ownerOf(ring []ipam.Range, addr netip.Addr) peer.Name {
	i := sort.Search(len(ring), func(i int) bool { _, end := span(ring[i]); return number(addr) < end })
	if i == len(ring) {
		return 0
	}
	return ring[i].Peer
}
