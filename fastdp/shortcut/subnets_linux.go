package shortcut

import (
	"maps"
	"net/netip"
	"slices"
)

// distinct returns the valid prefixes as subnets, sorted and without duplicates.
func distinct(all []netip.Prefix) []netip.Prefix {
	set := map[netip.Prefix]bool{}
	for _, p := range all {
		if p.IsValid() {
			set[p.Masked()] = true
		}
	}
	return slices.SortedFunc(maps.Keys(set), netip.Prefix.Compare)
}

// outermost is like distinct, but omits the subnets that lie within another subnet.
func outermost(all []netip.Prefix) (subnets []netip.Prefix) {
	for _, p := range distinct(all) {
		if len(subnets) == 0 || !subnets[len(subnets)-1].Overlaps(p) {
			subnets = append(subnets, p)
		}
	}
	return subnets
}

// without returns the subnets in a that are not in b, which must be sorted.
func without(a, b []netip.Prefix) (rest []netip.Prefix) {
	for _, p := range a {
		if _, found := slices.BinarySearchFunc(b, p, netip.Prefix.Compare); !found {
			rest = append(rest, p)
		}
	}
	return rest
}

// setSubnets writes the differences between the wanted and the current subnets to the kernel.
func (e *engine) setSubnets(wanted []netip.Prefix) error {
	for _, p := range without(e.subnets, wanted) {
		if err := e.programs.DeleteSubnet(p); err != nil {
			return err
		}
	}
	for _, p := range without(wanted, e.subnets) {
		_ = e.programs.AddSubnet(p) // if the map is full, the subnet's frames take the bridge
	}
	e.subnets = wanted
	return nil
}

// networks holds the sorted subnets of named networks.
type networks []netip.Prefix

// bitsOf returns the prefix length of the smallest network that contains an address, or 0.
func (n networks) bitsOf(addr netip.Addr) int {
	for bits := addr.BitLen(); bits > 0; bits-- {
		if _, found := slices.BinarySearchFunc(n, netip.PrefixFrom(addr, bits).Masked(), netip.Prefix.Compare); found {
			return bits
		}
	}
	return 0
}
