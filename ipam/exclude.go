package ipam

import (
	"net/netip"
	"slices"
	"sort"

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

// exclusions are the subnets that were passed to [Allocator.Exclude].
type exclusions struct {
	list    []netip.Prefix // sorted
	lengths []int          // the distinct prefix lengths in list, in ascending order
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

// smallShare is the fraction of a subnet up to which a range is used last. It covers the spare addresses
// of a /16 in a /12.
const smallShare = 1.0 / 32

// firstFree returns the lowest free address in rest that a call for subnet may allocate. It uses small ranges
// last, because they usually hold the spare addresses of a smaller subnet or of a removed network, and an
// address there would keep that subnet from becoming a network. small reports that only such ranges are left.
func (p *pool) firstFree(subnet netip.Prefix, rest addr.Range) (lowest addr.Addr, small, found bool) {
	whole := addr.FromPrefix(subnet)
	limit, usable := p.fraction(whole.Intersect(p.universe))*smallShare, p.usable
	for a, ok := p.free.First(rest); ok; a, ok = p.free.First(rest) {
		if hole, excluded := p.excluded.containing(a.Netip(p.is4()), subnet.Bits()); excluded {
			rest.Start = addr.FromPrefix(hole).End
			continue
		}
		usable = usable[sort.Search(len(usable), func(i int) bool { return a.Less(usable[i].End) }):]
		if r := usable[0]; r == addr.Single(a) || p.fraction(r) > limit {
			return a, false, true
		}
		if !found {
			lowest, found = a, true
		}
		rest.Start = usable[0].End
	}
	return lowest, found, found
}
