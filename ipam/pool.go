package ipam

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/space"
	"github.com/overweave/overweave/mesh/peer"
)

// maxLost limits the list of lost allocations. The oldest entries are dropped first.
const maxLost = 256

// pool is the address space of this peer. It maintains these invariants:
//
//   - usable holds our ranges in the ring, except the disputed ranges.
//   - taken holds the allocated addresses inside the universe.
//   - free holds the usable addresses that are neither taken nor unverified.
type pool struct {
	self     peer.Name
	prefix   netip.Prefix // the universe
	universe addr.Range
	ring     *ring.Ring // empty before the bootstrap

	usable     []addr.Range
	gains      uint64 // counts the ranges that have become usable
	free       space.Set
	taken      space.Set
	conceded   space.Set // taken addresses that the other claimant of a disputed range uses too
	allocated  allocations
	unverified allocations       // made before a long absence; see recovery
	lost       []Holding         // unverified allocations that another peer turned out to be using
	disputes   conflict.Disputes // ranges of ours that other peers claim
	excluded   exclusions
	recent     recentUse
	delay      reuseDelay
	absentees  absentees

	replaceable func(owner string) bool // Config.Replaceable; may be nil

	dirty        dirty
	hasAllocated bool // this run has picked an address, as opposed to restoring or claiming one
	volatile     bool // Config.Store is nil, so changed addresses are not tracked
}

// hasRing reports whether there is an address ring, as far as we know.
func (p *pool) hasRing() bool { return !p.ring.Empty() }

// alone reports whether no other peer ever owned a range.
func (p *pool) alone() bool {
	owner, sole := p.ring.SoleOwner()
	return sole && owner == p.self
}

// idle reports whether this peer could give up its ring without harm, because it has no address in the
// universe, or because all owners can replace their addresses.
func (p *pool) idle() bool { return p.taken.Empty() || p.allReplaceable(p.allocated) }

// allReplaceable reports whether all owners in list can replace their addresses.
func (p *pool) allReplaceable(list allocations) bool {
	for owner := range list.addrs {
		if p.replaceable == nil || !p.replaceable(owner) {
			return false
		}
	}
	return true
}

// changeRing makes next the ring, and updates the sets.
func (p *pool) changeRing(next *ring.Ring) {
	if next == p.ring {
		return
	}
	p.ring, p.dirty.state = next, true
	p.updateUsable()
}

// changeDisputes replaces the disputes, and updates the sets. Disputes must survive a restart.
// Otherwise we would allocate in a disputed range, and would mistake a grant by the other claimant for the
// work of a peer with our name.
func (p *pool) changeDisputes(next conflict.Disputes) {
	p.disputes, p.dirty.state = next, true
	p.updateUsable()
}

// updateUsable recomputes the sets after the ring or the disputes have changed.
func (p *pool) updateUsable() {
	next := addr.Subtract(p.ring.Owned(p.self), p.disputes.Ranges())
	gained, lost := addr.Subtract(next, p.usable), addr.Subtract(p.usable, next)
	p.usable = next
	for _, r := range lost {
		p.free.Remove(r)
	}
	for _, r := range gained {
		p.gains++
		p.free.Add(r)
		p.conceded.Remove(r)
		for t := range p.taken.Within(r) {
			p.free.Remove(t)
		}
	}
	for ip := range p.unverified.owners {
		p.free.Remove(addr.Single(addr.FromNetip(ip)))
	}
}

// isUsable reports whether a lies in a range of ours that is not in dispute.
func (p *pool) isUsable(a addr.Addr) bool {
	i, found := slices.BinarySearchFunc(p.usable, a, func(r addr.Range, a addr.Addr) int { return r.Start.Compare(a) })
	return found || i > 0 && p.usable[i-1].Contains(a)
}

// put records that owner has an address, which has no other owner.
func (p *pool) put(owner string, ip netip.Prefix) {
	a := addr.FromNetip(ip.Addr())
	if p.universe.Contains(a) {
		p.free.Remove(addr.Single(a))
		p.taken.Add(addr.Single(a))
	}
	p.allocated.put(owner, ip)
	p.touch(ip.Addr())
}

// erase takes an address from its owner.
func (p *pool) erase(owner string, ip netip.Addr) {
	p.allocated.remove(owner, ip)
	p.touch(ip)
	a := addr.FromNetip(ip)
	if !p.universe.Contains(a) {
		return
	}
	p.taken.Remove(addr.Single(a))
	p.conceded.Remove(addr.Single(a))
	if p.isUsable(a) {
		p.free.Add(addr.Single(a))
	}
}

// eraseUnverified ends an unverified allocation. The address becomes free if it is usable.
func (p *pool) eraseUnverified(h Holding) {
	ip := h.Addr.Addr()
	p.unverified.remove(h.Owner, ip)
	p.touch(ip)
	p.dirty.state = true // which allocations are unverified is stored with the state
	if a := addr.FromNetip(ip); p.isUsable(a) {
		p.free.Add(addr.Single(a))
	}
}

// eraseAll frees the owner's matching addresses, verified or not, and reports whether there were any.
func (p *pool) eraseAll(owner string, match func(netip.Prefix) bool) (found bool) {
	for _, ip := range slices.Clone(p.allocated.of(owner)) {
		if match(ip) {
			p.erase(owner, ip.Addr())
			p.noteFreed(ip)
			found = true
		}
	}
	for _, ip := range slices.Clone(p.unverified.of(owner)) {
		if match(ip) {
			p.eraseUnverified(Holding{owner, ip})
			p.noteFreed(ip)
			found = true
		}
	}
	return found
}

// noteFreed remembers an address that its owner has freed.
func (p *pool) noteFreed(ip netip.Prefix) {
	if !p.prefix.Contains(ip.Addr()) {
		return
	}

	if p.isSmall(addr.FromPrefix(ip.Masked())) {
		p.recent.noteFreed(ip)
	}

	// The clock advances in ticks. The delay counts from the next tick, so that it is never too short.
	if p.delay.add(p.recent.clock+tick, ip.Addr()) {
		p.dirty.state = true
	}
}

// clear drops all allocations when the peer is released. The addresses do not become free.
func (p *pool) clear() {
	for _, h := range slices.Concat(p.allocated.all(), p.unverified.all()) {
		p.touch(h.Addr.Addr())
	}
	p.allocated, p.unverified = allocations{}, allocations{}
	p.taken.Remove(p.universe)
	p.updateUsable()
}

// touch notes that the allocation of an address has to be stored.
func (p *pool) touch(ip netip.Addr) {
	if !p.volatile {
		p.dirty.addr(ip)
	}
}

// used reports whether our range r has an address that is in use here and has not been conceded.
func (p *pool) used(r addr.Range) bool {
	for t := range p.taken.Within(r) {
		if !p.conceded.Covers(t) {
			return true
		}
	}
	return false
}

// authority returns the peer that may grant an address. That is the owner of its range, or the other
// claimant if the range is ours and is disputed.
func (p *pool) authority(a addr.Addr) peer.Name {
	owner := p.ring.Owner(a)
	if owner != p.self || p.isUsable(a) {
		return owner
	}
	if claimant, ok := p.disputes.Claimant(a); ok {
		return claimant
	}
	return owner
}

// is4 reports whether the universe is an IPv4 prefix.
func (p *pool) is4() bool { return p.prefix.Addr().Is4() }

// held returns the address that owner already has in subnet.
func (p *pool) held(owner string, subnet netip.Prefix) (netip.Prefix, bool) {
	if owner == Anonymous {
		return netip.Prefix{}, false
	}
	for _, x := range p.allocated.of(owner) {
		if subnet.Contains(x.Addr()) {
			return netip.PrefixFrom(x.Addr(), subnet.Bits()), true
		}
	}
	return netip.Prefix{}, false
}

// isUnverified reports whether owner has an unverified address in subnet.
func (p *pool) isUnverified(owner string, subnet netip.Prefix) bool {
	return slices.ContainsFunc(p.unverified.of(owner), func(x netip.Prefix) bool { return subnet.Contains(x.Addr()) })
}

// loseUnverified gives up the unverified addresses in r, because their range belongs to from and from is
// using them.
func (p *pool) loseUnverified(from peer.Name, r addr.Range) {
	for _, h := range p.unverified.all() {
		a := addr.FromNetip(h.Addr.Addr())
		if !r.Contains(a) || p.authority(a) != from {
			continue
		}
		p.eraseUnverified(h)
		p.lost = append(p.lost, h)
	}
	p.lost = p.lost[max(len(p.lost)-maxLost, 0):]
}

// forgetLost removes an owner's matching addresses from the list of lost addresses.
func (p *pool) forgetLost(owner string, match func(netip.Prefix) bool) {
	n := len(p.lost)
	p.lost = slices.DeleteFunc(p.lost, func(h Holding) bool { return h.Owner == owner && match(h.Addr) })
	p.dirty.state = p.dirty.state || len(p.lost) != n
}

func (p *pool) checkAddr(x netip.Prefix) error {
	if !x.IsValid() || x.Addr().BitLen() != p.prefix.Addr().BitLen() || x.Addr().Is4In6() {
		return fmt.Errorf("%w - expected an address and prefix length in the same IP family as %v: %v", ErrInvalidSubnet, p.prefix, x)
	}
	return nil
}
