package network

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/netip"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// serviceOwner, the service's name, "@" and the ID of its named network form the owner under which the
	// allocator stores a virtual address. The weaver daemon leaves all owners with "weave:" alone.
	serviceOwner = "weave:service:"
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
)

// heldAddr is the virtual IPv4 address of a service, which one peer holds in its allocator.
type heldAddr struct {
	Service string       `json:"service"`
	Addr    netip.Prefix `json:"addr"`
	Network string       `json:"network,omitempty"` // ID; empty in the default network
	// Expires is when the holder frees the address, in Unix milliseconds. It is zero while the service has
	// backends, and in the records of release 0.5.
	Expires int64 `json:"expires,omitempty"`
}

func (h heldAddr) key() serviceKey { return keyOf(h.Service, h.Addr) }
func (h heldAddr) owner() string   { return serviceOwner + h.Service + "@" + h.Network }

// same reports whether two records differ at most in their expiry.
func (h heldAddr) same(other heldAddr) bool { return h.permanent() == other.permanent() }

func (h heldAddr) permanent() heldAddr { return heldAddr{h.Service, h.Addr, h.Network, 0} }

// heldBy returns the virtual addresses that an allocator has stored, with the expiry times from a stored list.
func heldBy(a *ipam.Allocator, expiring []heldAddr) (held []heldAddr) {
	expires := map[heldAddr]int64{}
	for _, h := range expiring {
		expires[h.permanent()] = h.Expires
	}
	for _, o := range a.Owners() {
		if rest, ok := strings.CutPrefix(o.Owner, serviceOwner); ok {
			name, id, _ := strings.Cut(rest, "@")
			for _, addr := range o.Addrs {
				h := heldAddr{Service: name, Addr: addr, Network: id}
				h.Expires = expires[h]
				held = append(held, h)
			}
		}
	}
	return held
}

// candidate returns one of a sequence of addresses in the subnet that follows from the name.
func (k serviceKey) candidate(i int) netip.Addr {
	hash, addr := sha256.Sum256(fmt.Appendf(nil, "%s %d", k.name, i)), k.subnet.Addr().AsSlice()
	for j, mask := range net.CIDRMask(k.subnet.Bits(), 8*len(addr)) {
		addr[j] |= hash[j] &^ mask
	}
	a, _ := netip.AddrFromSlice(addr)
	return a
}

// ServiceAddr returns the virtual address of the service with a full DNS name in a subnet, and allocates
// the address if no peer has done so. Run allocates missing addresses too, but only every few seconds, so
// call ServiceAddr before you add a backend or register its name. A new address is freed again after a
// minute if the service still has no backend then.
//
// An IPv4 subnet must lie in the allocator's range. An IPv6 subnet must be a /64 or larger, in which the
// address is a hash of the name and needs no allocation.
func (r *Registry) ServiceAddr(ctx context.Context, name string, subnet netip.Prefix) (netip.Addr, error) {
	k := keyOf(name, subnet)
	if err := k.check(); err != nil {
		return netip.Addr{}, err
	}
	if k.subnet.Addr().Is6() {
		return k.candidate(0), nil
	}
	addr, err := r.obtain(ctx, k)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("allocate an address for service %s in %s: %w", k.name, k.subnet, err)
	}
	return addr, nil
}

// SetServiceRange makes this peer allocate the virtual IPv4 addresses of a subnet from a part of that
// subnet, because the rest is assigned by hand. A range that is not inside the subnet, such as the zero
// prefix, removes the limit. Existing services keep their addresses. The setting is not stored.
func (r *Registry) SetServiceRange(subnet, within netip.Prefix) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if delete(r.serviceRanges, subnet.Masked()); within.IsValid() && covers(subnet, within) {
		r.serviceRanges[subnet.Masked()] = within.Masked()
	}
}

// obtain returns the IPv4 address of a service. It allocates an address unless a peer holds one already.
func (r *Registry) obtain(ctx context.Context, k serviceKey) (netip.Addr, error) {
	for patience := time.Now().Add(leaseLife); ; {
		r.mu.Lock()
		r.wanted[k] = time.Now()
		table, retiring, changed := r.table(), r.retiring[k], r.changed
		r.mu.Unlock()
		if table.isHeld(k) && !retiring {
			return table.service(k).Addrs[0], nil
		}
		if !covers(r.universe, k.subnet) {
			return netip.Addr{}, fmt.Errorf("%w: the address range is %s", ipam.ErrOutOfRange, r.universe)
		}
		if err := cmp.Or(r.WaitSync(ctx), r.cfg.IPAM.Prime(ctx)); err != nil {
			return netip.Addr{}, err
		}
		if !retiring {
			if r.isHeld(k) {
				continue
			}
			// The wait for the lease is limited, because a second address does less harm than a failed call.
			if release, granted := r.acquireLease(ctx, k); granted || time.Now().After(patience) {
				if err := r.allocate(ctx, k); err != nil {
					release()
					return netip.Addr{}, err
				}
				r.updateServices()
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

// isHeld reports whether any record that has arrived so far holds an address for a service.
func (r *Registry) isHeld(k serviceKey) bool {
	r.updateServices()
	return r.table().isHeld(k)
}

// allocate gets an address for a service, unless another peer announces an address first.
func (r *Registry) allocate(ctx context.Context, k serviceKey) error {
	h := heldAddr{Service: k.name, Addr: k.subnet}
	if n, _ := r.Containing(k.subnet.Addr()); n.Subnet == k.subnet {
		h.Network = n.ID
	}
	r.mu.Lock()
	within := cmp.Or(r.serviceRanges[k.subnet], k.subnet)
	r.mu.Unlock()
	ring, denials := r.cfg.IPAM.Status().Entries, 0
	for addr := range r.addrsToClaim(k, within, ring) {
		if r.isHeld(k) {
			return nil
		}
		if h.Addr = netip.PrefixFrom(addr, k.subnet.Bits()); !r.mayClaim(h, ring) {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, holdTimeout)
		err := r.cfg.IPAM.Claim(limited, h.owner(), h.Addr)
		cancel()
		if err == nil {
			r.noteAllocated(h)
			return nil
		}
		if conflict, ok := errors.AsType[*ipam.ConflictError](err); ok && conflict.Owner != "" {
			continue // a local owner has the address
		}
		if !errors.Is(err, ipam.ErrConflict) && !errors.Is(err, context.DeadlineExceeded) || backoff.Sleep(ctx, claimPause) != nil {
			return err
		}
		if denials++; denials == maxDenials {
			break
		}
	}
	if r.isHeld(k) {
		return nil
	}
	return r.allocateAny(ctx, h, within)
}

// addrsToClaim yields the addresses to try for a service, best first. An address from another peer's range
// adds two permanent tokens to the ring. It is a candidate only if the user has limited the choice, or if this
// peer owns only single addresses, as a station does, and so must not take a range away from the hosts.
func (r *Registry) addrsToClaim(k serviceKey, within netip.Prefix, ring []ipam.Entry) iter.Seq[netip.Addr] {
	list := slices.Clone(r.table().service(k).Addrs) // clients may know the address of a holder that has left
	start, size := largestRange(ring, r.cfg.Bus.Self().Name, within)
	_, largest := largestRange(ring, r.cfg.Bus.Self().Name, r.universe)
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
func largestRange(ring []ipam.Entry, name peer.Name, subnet netip.Prefix) (start, size uint64) {
	first := number(subnet.Addr())
	for _, e := range ring {
		if e.Peer != name {
			continue
		}
		from, to := span(e)
		if from, to = max(from, first), min(to, first+1<<(32-subnet.Bits())); from < to && to-from > size {
			start, size = from, to-from
		}
	}
	return start, size
}

// allocateAny gets an address in a part of h's subnet after the candidates have failed. The allocator then asks
// other peers for a range, or has the address of an ended service released.
func (r *Registry) allocateAny(ctx context.Context, h heldAddr, within netip.Prefix) error {
	if within.Bits() > 30 { // the candidates have covered it
		return ipam.ErrExhausted
	}
	timeout := holdTimeout
	if len(r.evictable(within)) > 0 {
		timeout += forgetTimeout
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	got, err := r.cfg.IPAM.Allocate(limited, h.owner(), within)
	if err != nil {
		return err
	}
	if h.Addr = netip.PrefixFrom(got.Addr(), h.Addr.Bits()); h.Addr != got { // the stored prefix length identifies the service
		if err := cmp.Or(r.cfg.IPAM.Free(ctx, h.owner(), got.Addr()), r.cfg.IPAM.Claim(ctx, h.owner(), h.Addr)); err != nil {
			return err
		}
	}
	r.noteAllocated(h)
	return nil
}

func (r *Registry) noteAllocated(h heldAddr) {
	r.cfg.Log.Info("service address allocated", "service", h.Service, "addr", h.Addr.Addr())
	h.Expires = time.Now().Add(keepUnserved).UnixMilli()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.ContainsFunc(r.own.Held, h.same) { // a concurrent call may have allocated the same address
		r.own.Held = append(slices.Clip(r.own.Held), h)
		r.announce()
	}
}

// mayClaim reports whether an address suits its service, and whether the peer that must grant it can.
func (r *Registry) mayClaim(h heldAddr, ring []ipam.Entry) bool {
	addr := h.Addr.Addr()
	n, _ := r.Containing(addr)
	other, taken := r.ServiceOf(addr)
	isHost := h.Addr.Contains(addr.Prev()) && h.Addr.Contains(addr.Next()) // neither the first address nor the last
	if !isHost || n.ID != h.Network || taken && keyOf(other.Name, other.Subnet) != h.key() {
		return false
	}
	i := sort.Search(len(ring), func(i int) bool { _, end := span(ring[i]); return number(addr) < end })
	return i < len(ring) && r.responds(ring[i].Peer)
}

// responds reports whether a call to a peer is likely to get a response.
func (r *Registry) responds(name peer.Name) bool {
	return name == r.cfg.Bus.Self().Name || r.isMember(name) && !r.suspect(name)
}
