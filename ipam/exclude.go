package ipam

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
)

// Exclude reserves subnets, replacing the list of the previous call. From then on,
// [Allocator.Allocate] returns an address from one of these subnets only if the call names that
// subnet or a part of it. Existing allocations and [Allocator.Claim] are not affected.
//
// The list is neither stored nor sent to other peers. Package ipam/network does both.
func (a *Allocator) Exclude(subnets []netip.Prefix) {
	var x exclusions
	for _, p := range subnets {
		if p.Overlaps(a.core.prefix) {
			x.list, x.lengths = append(x.list, p.Masked()), append(x.lengths, p.Bits())
		}
	}
	slices.SortFunc(x.list, netip.Prefix.Compare)
	slices.Sort(x.lengths)
	x.lengths = slices.Compact(x.lengths)
	a.mu.Lock()
	defer a.unlock()
	a.core.excluded = x
	if !a.ended {
		a.core.requests.retryAllocs(a.now())
	}
}

// ChangeExclusions edits the list of [Allocator.Exclude], which is much cheaper than replacing a long
// list. A subnet that was added twice stays excluded until it has been removed twice.
func (a *Allocator) ChangeExclusions(removed, added []netip.Prefix) {
	a.mu.Lock()
	defer a.unlock()

	for _, p := range added {
		if p.Overlaps(a.core.prefix) {
			a.core.excluded.add(p.Masked())
		}
	}
	for _, p := range removed {
		a.core.excluded.remove(p.Masked())
	}

	if !a.ended {
		a.core.requests.retryAllocs(a.now())
	}
}

// exclusions are the subnets that were passed to [Allocator.Exclude].
type exclusions struct {
	list    []netip.Prefix // sorted
	lengths []int          // the distinct prefix lengths that list has or has had, in ascending order
}

func (x *exclusions) add(p netip.Prefix) {
	i, _ := slices.BinarySearchFunc(x.list, p, netip.Prefix.Compare)
	x.list = slices.Insert(x.list, i, p)

	if i, found := slices.BinarySearch(x.lengths, p.Bits()); !found {
		x.lengths = slices.Insert(x.lengths, i, p.Bits())
	}
}

func (x *exclusions) remove(p netip.Prefix) {
	if i, found := slices.BinarySearchFunc(x.list, p, netip.Prefix.Compare); found {
		x.list = slices.Delete(x.list, i, i+1)
	}
}

// containing returns the largest excluded subnet that contains ip and has a prefix longer than bits.
func (x exclusions) containing(ip netip.Addr, bits int) (netip.Prefix, bool) {
	for _, length := range x.lengths {
		p := netip.PrefixFrom(ip, length).Masked()
		if _, found := slices.BinarySearchFunc(x.list, p, netip.Prefix.Compare); found && length > bits {
			return p, true
		}
	}
	return netip.Prefix{}, false
}

// inside returns the excluded subnets that are smaller than subnet and lie in it, in ascending order.
func (x exclusions) inside(subnet netip.Prefix) (holes []addr.Range) {
	i, _ := slices.BinarySearchFunc(x.list, subnet.Addr(), func(p netip.Prefix, a netip.Addr) int { return p.Addr().Compare(a) })
	for ; i < len(x.list) && subnet.Contains(x.list[i].Addr()); i++ {
		if p := x.list[i]; p.Bits() > subnet.Bits() {
			holes = append(holes, addr.FromPrefix(p))
		}
	}
	return holes
}

// withoutExcluded returns the parts of r from which a call for subnet may allocate.
func (p *pool) withoutExcluded(r addr.Range, subnet netip.Prefix) []addr.Range {
	return addr.Subtract([]addr.Range{r}, p.excluded.inside(subnet))
}

// requestable returns the parts of a subnet that may be requested from other peers. Excluded single addresses
// do not divide these parts, because some peer has allocated them. Otherwise each gap between two such
// addresses would need its own request, and each grant would add tokens to the ring.
func (p *pool) requestable(subnet netip.Prefix) []addr.Range {
	holes := slices.DeleteFunc(p.excluded.inside(subnet), func(r addr.Range) bool { return r == addr.Single(r.Start) })
	return addr.Subtract([]addr.Range{addr.FromPrefix(subnet)}, holes)
}

// isExcludedAddr reports whether r is a single address that has been excluded by itself.
func (p *pool) isExcludedAddr(r addr.Range) bool {
	ip := r.Start.Netip(p.is4())
	_, found := p.excluded.containing(ip, ip.BitLen()-1)
	return found && r == addr.Single(r.Start)
}
