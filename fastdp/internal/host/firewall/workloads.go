package firewall

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
)

// A Workload says how a restricted host recognizes the packets of one of its own workloads, which it
// forwards to other networks. The forward hook does not show the bridge port on which a packet has arrived.
type Workload struct {
	// Sources are the subnets from which the workload sends. An address is a prefix of full length. A larger subnet
	// may also contain the workloads of other hosts, so it counts only together with MAC.
	Sources []netip.Prefix
	// MAC, if not nil, admits the packets with that source MAC address that come from Sources, or from outside
	// the subnets in which the host has an address. A workload of another host can take the MAC address, but the
	// host sends replies to the overlay only for those subnets.
	MAC net.HardwareAddr
	// AnySource extends MAC to all source addresses. It is for a workload whose addresses are not known.
	AnySource bool
}

// A sourceKind identifies one of the sets that hold the sources of the workloads. Each prefix length has its
// own hash set, because the kernel refuses overlapping ranges, and needs longer to change a larger set of them.
type sourceKind struct {
	version   int // 4 or 6, or 0 for MAC addresses
	bits      int
	anySource bool // see Workload.AnySource
}

var (
	routerMACs    = sourceKind{}
	anySourceMACs = sourceKind{anySource: true}
	// usualSources always have a set, so that attaching an ordinary workload changes no rule.
	usualSources = []sourceKind{{version: 4, bits: 32}, {version: 6, bits: 128}, routerMACs, anySourceMACs}
)

func (k sourceKind) isMAC() bool { return k.version == 0 }

func (k sourceKind) isSubnet() bool { return !slices.Contains(usualSources, k) }

func (k sourceKind) setName() string {
	switch {
	case k == routerMACs:
		return "routers-mac"
	case k == anySourceMACs:
		return "workloads-mac"
	case !k.isSubnet():
		return fmt.Sprint("workloads", k.version)
	}
	return fmt.Sprint("workloads", k.version, "-", k.bits)
}

// A sourceKey is an element of one of the sets.
type sourceKey struct {
	kind sourceKind
	key  string // the bytes of the address
}

func keyOfSubnet(p netip.Prefix) sourceKey {
	kind := sourceKind{version: 4, bits: p.Bits()}
	if is6(p) {
		kind.version = 6
	}
	return sourceKey{kind, string(p.Masked().Addr().AsSlice())}
}

// keys returns the elements for a workload, in an order that does not depend on the order of its sources.
func (w Workload) keys() (list []sourceKey) {
	for _, p := range w.Sources {
		if p.IsValid() {
			list = append(list, keyOfSubnet(p))
		}
	}
	if len(w.MAC) == 6 {
		list = append(list, sourceKey{sourceKind{anySource: w.AnySource}, string(w.MAC)})
	}

	slices.SortFunc(list, func(a, b sourceKey) int { return cmp.Or(cmp.Compare(a.key, b.key), a.kind.bits-b.kind.bits) })
	return list
}

// A workloadIndex holds the sources of this host's workloads. Changing one workload costs the same however many
// others exist. The zero value is empty, and it is safe for concurrent use.
type workloadIndex struct {
	mu      sync.Mutex
	pending map[string][]sourceKey // changes that settle has not seen yet
	byName  map[string][]sourceKey
	users   map[sourceKind]map[string]int // a kind stays after its last key has gone
}

// A workloadChange is the difference that workloadIndex.settle has made to the sets.
type workloadChange struct {
	added, deleted []sourceKey
	newKind        bool // a further set is needed
}

// put replaces a workload at the next call of settle, and reports whether that call is needed. The zero Workload
// removes it.
func (x *workloadIndex) put(name string, w Workload) (pending bool) {
	keys := w.keys()

	x.mu.Lock()
	defer x.mu.Unlock()

	if _, pending := x.pending[name]; !pending && slices.Equal(keys, x.byName[name]) {
		return false
	}
	if x.pending == nil {
		x.pending = map[string][]sourceKey{}
	}
	x.pending[name] = keys
	return true
}

// settle applies the pending changes.
func (x *workloadIndex) settle() (c workloadChange) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if x.byName == nil {
		x.byName = map[string][]sourceKey{}
		x.users = map[sourceKind]map[string]int{}
	}

	// Several workloads may have the same source, such as a floating address. All additions come first, so
	// that a source which stays in use never leaves its set.
	var former []sourceKey
	for name, keys := range x.pending {
		for _, k := range keys {
			x.addUser(k, &c)
		}

		former = append(former, x.byName[name]...)
		x.byName[name] = keys
		if len(keys) == 0 {
			delete(x.byName, name)
		}
	}
	x.pending = nil

	for _, k := range former {
		x.users[k.kind][k.key]--
		if x.users[k.kind][k.key] == 0 {
			delete(x.users[k.kind], k.key)
			c.deleted = append(c.deleted, k)
		}
	}
	return c
}

func (x *workloadIndex) addUser(k sourceKey, c *workloadChange) {
	if x.users[k.kind] == nil {
		x.users[k.kind] = map[string]int{}
		c.newKind = c.newKind || k.kind.isSubnet()
	}

	x.users[k.kind][k.key]++
	if x.users[k.kind][k.key] == 1 {
		c.added = append(c.added, k)
	}
}

// sets returns the sets in a fixed order. x may be nil.
func (x *workloadIndex) sets() (list []workloadSet) {
	if x == nil {
		x = new(workloadIndex)
	}
	x.mu.Lock()
	defer x.mu.Unlock()

	kinds := slices.AppendSeq(slices.Clone(usualSources), maps.Keys(x.users))
	slices.SortFunc(kinds, func(a, b sourceKind) int {
		return cmp.Or(b.bits-a.bits, cmp.Compare(a.setName(), b.setName()))
	})
	for _, kind := range slices.Compact(kinds) {
		list = append(list, workloadSet{kind, x})
	}
	return list
}

// A workloadSet is a live view of one set. A review of the open connections can take seconds, and must not end the
// connections of a workload that is attached meanwhile.
type workloadSet struct {
	sourceKind
	index *workloadIndex // nil in a rule that tests no set
}

func (s workloadSet) keys() []string {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	return slices.Collect(maps.Keys(s.index.users[s.sourceKind]))
}

// matches reports whether a packet from an address may match the set.
func (s workloadSet) matches(from netip.Addr) bool {
	if s.index == nil {
		return true
	}
	s.index.mu.Lock()
	defer s.index.mu.Unlock()

	// Conntrack does not record MAC addresses, so any connection may be a router's. The kernel still judges
	// each packet of the client.
	users := s.index.users[s.sourceKind]
	if s.isMAC() {
		return len(users) > 0
	}

	subnet := netip.PrefixFrom(from, s.bits)
	if !subnet.IsValid() {
		return false
	}
	k := keyOfSubnet(subnet)
	return k.kind == s.sourceKind && users[k.key] > 0
}
