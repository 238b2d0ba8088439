package ipam

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/block"
	"github.com/overweave/overweave/ipam/internal/space"
)

// A Preference influences which free address an allocator chooses. A program that remembers the
// previous owners of addresses can use it to give a returning workload its address back, and to keep that
// address from other workloads, whose clients would otherwise reach the wrong server.
// To avoid every freed address for some time, set [Config.ReuseAfter] instead.
//
// Want and Avoid never make an allocation fail. Addresses that are in use, lie outside the subnet or
// belong to another peer are ignored. The zero value leaves the choice to the allocator, which
// normally takes its lowest free address, and uses the addresses of reclaimed peers last.
type Preference struct {
	// Want is allocated if it is free.
	Want netip.Addr
	// Avoid lists addresses that are allocated only if this peer has no other free address in the
	// subnet, and no responsive peer has plenty to give. The first free address in the list is then chosen.
	Avoid []netip.Addr
	// FailIfFull makes the call fail with [ErrExhausted] as soon as the subnet turns out to be full,
	// instead of waiting until an address is freed. On a single host, that is at once. In a cluster, the
	// allocator first asks the reachable peers, and the error names any peer whose free addresses are out
	// of reach. The call still waits for the first ring, during a pause, and for [Allocator.OnFull].
	// A [BlockAllocator] never waits for a free address.
	FailIfFull bool
}

// choose returns the free address of subnet that owner should get. If the result is false, the caller
// should ask another peer for a range.
func (rq *requests) choose(owner string, subnet netip.Prefix, p Preference, now time.Time) (addr.Addr, bool) {
	if rq.isAvailable(p.Want, subnet) {
		return addr.FromNetip(p.Want), true
	}

	if len(p.Avoid) == 0 && rq.delay.set.Empty() { // the usual case allocates no memory
		return rq.nextFree(owner, subnet, now)
	}

	unavailable := func(ip netip.Addr) bool { return !rq.isAvailable(ip, subnet) }
	withheld := rq.withhold(slices.DeleteFunc(slices.Clone(p.Avoid), unavailable)...)
	a, ok := rq.nextFree(owner, subnet, now)
	rq.putBack(withheld)
	if ok {
		return a, true
	}

	// Only now does the order of the avoided addresses matter.
	avoided := slices.DeleteFunc(slices.Clone(rq.delay.apply(p).Avoid), unavailable)
	if len(avoided) == 0 {
		return a, false
	}

	// A donor gives about half of a range. With this threshold it keeps at least as many free addresses as we
	// have, so a host that replaces its workloads often cannot collect the whole subnet.
	return addr.FromNetip(avoided[0]), !rq.donorHasMore(subnet, 2*uint64(len(setOf(avoided))), now)
}

// isAvailable reports whether ip is a free address that a call for subnet may allocate.
func (p *pool) isAvailable(ip netip.Addr, subnet netip.Prefix) bool {
	if !subnet.Contains(ip) {
		return false
	}
	a := addr.FromNetip(ip)
	_, excluded := p.excluded.containing(ip, subnet.Bits())
	return !excluded && addr.FromPrefix(subnet).Hosts().Contains(a) && p.free.Contains(a)
}

// choose returns the free address of subnet that a call should get. The caller must hold a.mu.
func (a *BlockAllocator) choose(subnet netip.Prefix, p Preference) (netip.Addr, bool) {
	own := addr.FromPrefix(block.Of(subnet, a.self))
	own.Start = own.Start.Next() // number 0 is skipped, because its address reads like a prefix
	available := func(ip netip.Addr) bool {
		return subnet.Contains(ip) && own.Contains(addr.FromNetip(ip)) && !a.taken.Contains(addr.FromNetip(ip)) && a.otherUser(ip) == 0
	}
	if available(p.Want) {
		return p.Want, true
	}

	a.delay.expire(time.Since(a.started))
	if ip, ok := a.lowestFree(own, setOf(p.Avoid)); ok {
		return ip, true
	}
	for _, ip := range a.delay.apply(p).Avoid {
		if available(ip) {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// lowestFree returns the lowest address in rest that is neither delayed nor avoided, and that no peer uses. The caller
// must hold a.mu.
func (a *BlockAllocator) lowestFree(rest addr.Range, avoided map[netip.Addr]bool) (netip.Addr, bool) {
	// skip moves the start of rest behind a run of addresses in a set, and reports whether it has moved.
	skip := func(set *space.Set) bool {
		for run := range set.Within(rest) {
			if run.Start != rest.Start {
				break
			}
			rest.Start = run.End
			return true
		}
		return false
	}

	for !rest.Empty() {
		if skip(&a.taken) || skip(&a.delay.set) {
			continue
		}
		if ip := rest.Start.Netip(false); !avoided[ip] && a.otherUser(ip) == 0 {
			return ip, true
		}
		rest.Start = rest.Start.Next()
	}
	return netip.Addr{}, false
}
