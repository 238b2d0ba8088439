package index

import (
	"net/netip"
	"slices"
)

// Prefixes finds the rows whose prefixes contain an address. A search costs one lookup for each distinct
// prefix length, whatever the number of rows. The zero value is empty.
type Prefixes struct {
	rows    map[netip.Prefix][]int
	lengths []int
}

// Add adds a prefix of the row at a position. It ignores an invalid prefix.
func (x *Prefixes) Add(p netip.Prefix, row int) {
	if !p.IsValid() {
		return
	}
	if x.rows == nil {
		x.rows = map[netip.Prefix][]int{}
	}

	x.rows[p.Masked()] = append(x.rows[p.Masked()], row)
	if !slices.Contains(x.lengths, p.Bits()) {
		x.lengths = append(x.lengths, p.Bits())
	}
}

// Containing returns the sorted positions of the rows that contain any of an interface's addresses. The prefix
// lengths of those addresses do not matter.
func (x *Prefixes) Containing(addrs ...netip.Prefix) (rows []int) {
	for _, addr := range addrs {
		for _, bits := range x.lengths {
			rows = append(rows, x.rows[netip.PrefixFrom(addr.Addr(), bits).Masked()]...)
		}
	}
	slices.Sort(rows)
	return slices.Compact(rows)
}
