package network

import (
	"fmt"
	"net/netip"
	"slices"
)

// networkTable is an immutable snapshot of the networks. Its maps hold positions in the list. If networks
// conflict, they hold the position of the network that has won.
type networkTable struct {
	list     []Network // sorted by name and ID
	byID     map[string]int
	byName   map[string]int
	bySubnet map[netip.Prefix]int
	lengths  []int     // the distinct prefix lengths in bySubnet
	clashing []Network // the networks that conflict with another network, in the order of the list
	doubtful []Network // the networks that may have been removed, likewise
	verdict
}

// newNetworkTable sorts the entries, and returns their table.
func newNetworkTable(entries []entry) *networkTable {
	slices.SortFunc(entries, func(a, b entry) int { return byName(a.Network, b.Network) })
	t := &networkTable{
		list:     slices.Grow([]Network(nil), len(entries)),
		byID:     make(map[string]int, len(entries)),
		byName:   make(map[string]int, len(entries)),
		bySubnet: make(map[netip.Prefix]int, 2*len(entries)),
	}
	for i, e := range entries {
		t.list = append(t.list, e.Network)
		t.index(i)
		if e.Doubt == doubted {
			t.doubtful = append(t.doubtful, e.Network)
		}
	}

	var clashing []entry
	for i, clashes := range t.findClashes() {
		if clashes {
			clashing = append(clashing, entries[i])
			t.clashing = append(t.clashing, t.list[i])
		}
	}

	t.verdict = judge(clashing)
	for _, n := range slices.Backward(t.clashing) {
		if !t.hasLost(n.ID) {
			t.index(t.byID[n.ID])
		}
	}
	return t
}

// index points the maps to the network at a position.
func (t *networkTable) index(i int) {
	n := t.list[i]
	t.byID[n.ID] = i
	t.byName[n.Name] = i

	for _, p := range []netip.Prefix{n.Subnet, n.Subnet6} {
		if !p.IsValid() {
			continue
		}
		t.bySubnet[p] = i
		if !slices.Contains(t.lengths, p.Bits()) {
			t.lengths = append(t.lengths, p.Bits())
		}
	}
}

// findClashes reports for each position whether its network conflicts with another network.
func (t *networkTable) findClashes() []bool {
	clashes := make([]bool, len(t.list))
	for i, n := range t.list {
		mark := func(j int) {
			if j != i {
				clashes[i], clashes[j] = true, true
			}
		}
		mark(t.byName[n.Name])

		// Of two subnets that overlap, one contains the first address of the other.
		t.eachContaining(n.Subnet.Addr(), mark)
		t.eachContaining(n.Subnet6.Addr(), mark)
	}
	return clashes
}

// challengedBy returns the networks that conflict with entries that the table does not have yet.
func (t *networkTable) challengedBy(entries []entry) (challenged []Network) {
	for _, e := range entries {
		if _, known := t.byID[e.ID]; known {
			continue
		}
		for _, n := range t.list {
			if n.clashes(e.Network) {
				challenged = append(challenged, n)
			}
		}
	}
	return challenged
}

// eachContaining calls f with the position of each subnet that contains an address.
func (t *networkTable) eachContaining(addr netip.Addr, f func(int)) {
	for _, bits := range t.lengths {
		if p := netip.PrefixFrom(addr, bits).Masked(); p.Contains(addr) {
			if i, ok := t.bySubnet[p]; ok {
				f(i)
			}
		}
	}
}

// containing implements [Registry.Containing].
func (t *networkTable) containing(addr netip.Addr) (n Network, found bool) {
	t.eachContaining(addr, func(i int) {
		if !found || t.hasLost(n.ID) {
			n, found = t.list[i], true
		}
	})
	return n, found
}

// named returns the network with an ID, or the network that has won a name.
func (t *networkTable) named(name string) (Network, error) {
	if n, ok := t.withID(name); ok {
		return n, nil
	}
	if i, ok := t.byName[name]; ok {
		return t.list[i], nil
	}
	return Network{}, fmt.Errorf("network %q: %w", name, ErrNotFound)
}

// usable is like [Registry.Lookup], but does not wait.
func (t *networkTable) usable(name string) (Network, error) {
	n, err := t.named(name)
	if err != nil {
		return Network{}, err
	}
	if err := t.checkJoin(n); err != nil {
		return Network{}, err
	}
	return n, nil
}

// find returns the network with an ID, or the only network with a name.
func (t *networkTable) find(name string) (Network, error) {
	n, err := t.named(name)
	if err != nil || n.ID == name {
		return n, err
	}
	for _, other := range t.clashing {
		if other.Name == name && other != n {
			return Network{}, conflictError(n, other)
		}
	}
	return n, nil
}

// subnets returns the IPv4 subnets of all networks in a new slice.
func (t *networkTable) subnets() []netip.Prefix {
	subnets := make([]netip.Prefix, len(t.list))
	for i, n := range t.list {
		subnets[i] = n.Subnet
	}
	return subnets
}

// notIn returns the networks that another table lacks.
func (t *networkTable) notIn(other *networkTable) (list []Network) {
	for _, n := range t.list {
		if _, exists := other.byID[n.ID]; !exists {
			list = append(list, n)
		}
	}
	return list
}

// withID returns the network with an ID.
func (t *networkTable) withID(id string) (Network, bool) {
	if i, ok := t.byID[id]; ok {
		return t.list[i], true
	}
	return Network{}, false
}
