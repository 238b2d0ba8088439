package ipam

import (
	"cmp"
	"math/bits"
	"net/netip"
	"slices"
)

// allocations records which owner has which addresses, in the order of recording. The zero value is empty.
type allocations struct {
	owners map[netip.Addr]string
	addrs  map[string][]netip.Prefix
}

// owner returns the owner of a.
func (b *allocations) owner(a netip.Addr) (string, bool) {
	o, ok := b.owners[a]
	return o, ok
}

// of returns the addresses of owner. The caller must not modify the slice.
func (b *allocations) of(owner string) []netip.Prefix { return b.addrs[owner] }

// put records that owner has p. The address must not have another owner.
func (b *allocations) put(owner string, p netip.Prefix) {
	if b.owners == nil {
		b.owners, b.addrs = make(map[netip.Addr]string), make(map[string][]netip.Prefix)
	}
	b.owners[p.Addr()] = owner
	b.addrs[owner] = append(b.addrs[owner], p)
}

// find returns the holding of a.
func (b *allocations) find(a netip.Addr) (Holding, bool) {
	owner, ok := b.owners[a]
	if !ok {
		return Holding{}, false
	}
	list := b.addrs[owner]
	i := slices.IndexFunc(list, func(p netip.Prefix) bool { return p.Addr() == a })
	return Holding{owner, list[i]}, true
}

// remove deletes the address a, which must belong to owner.
func (b *allocations) remove(owner string, a netip.Addr) {
	delete(b.owners, a)
	list := b.addrs[owner]
	if len(list) == 1 {
		delete(b.addrs, owner)
		return
	}
	i := slices.IndexFunc(list, func(p netip.Prefix) bool { return p.Addr() == a })
	b.addrs[owner] = slices.Delete(list, i, i+1)
}

// all lists all allocations. The order of the owners is unspecified.
func (b *allocations) all() []Holding {
	out := make([]Holding, 0, len(b.owners))
	for owner, list := range b.addrs {
		for _, p := range list {
			out = append(out, Holding{owner, p})
		}
	}
	return out
}

// within lists the allocations in a subnet, in unspecified order. It visits the addresses of the subnet
// or the allocations, whichever are fewer.
func (b *allocations) within(subnet netip.Prefix) (list []Holding) {
	visit := func(ip netip.Addr) {
		if h, ok := b.find(ip); ok {
			list = append(list, h)
		}
	}

	if hostBits := subnet.Addr().BitLen() - subnet.Bits(); hostBits < bits.Len(uint(len(b.owners))) {
		for ip := subnet.Masked().Addr(); subnet.Contains(ip); ip = ip.Next() {
			visit(ip)
		}
		return list
	}

	for ip := range b.owners {
		if subnet.Contains(ip) {
			visit(ip)
		}
	}
	return list
}

// byAddr orders holdings.
func byAddr(x, y Holding) int {
	return cmp.Or(x.Addr.Addr().Compare(y.Addr.Addr()), cmp.Compare(x.Owner, y.Owner))
}
