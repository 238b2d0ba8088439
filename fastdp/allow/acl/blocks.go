package acl

import (
	"net/netip"
	"slices"
)

// Block allows traffic to or from an inclusive range of addresses.
type Block struct {
	First, Last netip.Addr
	Ports       PortRange
}

// Span is a range of addresses of one family, both ends included.
type Span struct{ First, Last netip.Addr }

// Spans is a set of addresses. Its spans are in ascending order, and do not overlap.
type Spans []Span

// Contains reports whether an address is in the set.
func (s Spans) Contains(addr netip.Addr) bool {
	i, _ := slices.BinarySearchFunc(s, addr, func(span Span, addr netip.Addr) int { return span.Last.Compare(addr) })
	return i < len(s) && s[i].First.Compare(addr) <= 0
}

// SpanOf returns the addresses of a prefix.
func SpanOf(p netip.Prefix) Span {
	p = p.Masked()
	last := p.Addr().AsSlice()
	for bit := p.Bits(); bit < len(last)*8; bit++ {
		last[bit/8] |= 0x80 >> (bit % 8)
	}
	end, _ := netip.AddrFromSlice(last) // it has the length of an address
	return Span{p.Addr(), end}
}

// Grant allows ports for a range of addresses. Unlike blocks, grants may overlap.
type Grant struct {
	Span
	Ports []PortRange
}

// MergeGrants returns blocks that allow the same traffic as the grants, and do not overlap, as a
// [Chain] requires. It sorts the grants in place.
func MergeGrants(grants []Grant) (blocks []Block) {
	slices.SortFunc(grants, func(a, b Grant) int { return a.First.Compare(b.First) })
	var boundaries []netip.Addr // where a grant begins, or where the one before has ended
	for _, g := range grants {
		boundaries = append(boundaries, g.First)
		if next := g.Last.Next(); next.IsValid() {
			boundaries = append(boundaries, next)
		}
	}
	slices.SortFunc(boundaries, netip.Addr.Compare)
	boundaries = slices.Compact(boundaries)

	// Move from one boundary to the next, and combine the ports of the grants that cover the addresses.
	var open []Grant // may cover the present addresses
	var current Span
	var ports []PortRange // of current
	flush := func() {
		for _, p := range ports {
			blocks = append(blocks, Block{current.First, current.Last, p})
		}
	}
	for i, first := range boundaries {
		for len(grants) > 0 && grants[0].First == first {
			open, grants = append(open, grants[0]), grants[1:]
		}
		open = slices.DeleteFunc(open, func(g Grant) bool { return g.Last.Less(first) })
		if len(open) == 0 {
			continue
		}
		last := slices.MaxFunc(open, func(a, b Grant) int { return a.Last.Compare(b.Last) }).Last
		if i+1 < len(boundaries) && boundaries[i+1].BitLen() == first.BitLen() {
			last = boundaries[i+1].Prev()
		}
		var all []PortRange
		for _, g := range open {
			all = append(all, g.Ports...)
		}
		all = MergePorts(all)
		if current.Last.IsValid() && current.Last.Next() == first && slices.Equal(all, ports) {
			current.Last = last
			continue
		}
		flush()
		current, ports = Span{first, last}, all
	}
	flush()
	return blocks
}
