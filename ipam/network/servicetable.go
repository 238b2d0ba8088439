package network

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
)

// A serviceEntry is a Service with the facts that only the Registry needs. It is zero for a service
// that does not exist.
type serviceEntry struct {
	Service
	held         bool // some peer holds an IPv4 address for the service
	heldByMember bool // and that peer has not left the mesh
	ready        bool // the Backends are ready, and are not on suspect peers
}

func (e serviceEntry) exists() bool { return e.Name != "" }

// An entryChange has two versions of a service, which may be equal.
type entryChange struct {
	key           serviceKey
	before, after serviceEntry
}

// serviceTable holds the services that the methods of the Registry show. It is safe for concurrent use.
type serviceTable struct {
	mu     sync.RWMutex
	byName map[string][]*serviceEntry     // in the order of the subnets; the entries are never modified
	byAddr map[netip.Addr][]*serviceEntry // by virtual address and by backend
	sorted []Service                      // the result of list, or nil after a change

	// unclaimed has the virtual addresses that have lost their holder; see unclaimed.go. It is never modified.
	unclaimed map[netip.Addr]heldAddr
}

func newServiceTable(list []Service) *serviceTable {
	t := &serviceTable{byName: map[string][]*serviceEntry{}, byAddr: map[netip.Addr][]*serviceEntry{}}
	for _, s := range list {
		t.add(&serviceEntry{Service: s})
	}
	return t
}

// commit applies changes, and replaces the unclaimed addresses.
func (t *serviceTable) commit(changes []entryChange, unclaimed map[netip.Addr]heldAddr) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.unclaimed = unclaimed
	for _, c := range changes {
		if old := t.find(c.key); old != nil {
			t.remove(old)
		}
		if c.after.exists() {
			t.add(new(c.after))
		}
		t.sorted = nil
	}
}

func (t *serviceTable) add(e *serviceEntry) {
	named := append(t.byName[e.Name], e)
	slices.SortFunc(named, func(a, b *serviceEntry) int { return a.Subnet.Compare(b.Subnet) })
	t.byName[e.Name] = named

	for _, addr := range slices.Concat(e.Addrs, e.Backends, e.Standby) {
		t.byAddr[addr] = append(t.byAddr[addr], e)
	}
}

func (t *serviceTable) remove(e *serviceEntry) {
	removeFrom(t.byName, e.Name, e)
	for _, addr := range slices.Concat(e.Addrs, e.Backends, e.Standby) {
		removeFrom(t.byAddr, addr, e)
	}
}

// find returns the entry of a service, or nil. The caller holds mu.
func (t *serviceTable) find(k serviceKey) *serviceEntry {
	for _, e := range t.byName[k.name] {
		if e.Subnet == k.subnet {
			return e
		}
	}
	return nil
}

// entry returns the entry of a service.
func (t *serviceTable) entry(k serviceKey) serviceEntry {
	t.mu.RLock()
	defer t.mu.RUnlock()

	if e := t.find(k); e != nil {
		return *e
	}
	return serviceEntry{}
}

// eachNamed calls f for the services with a normalized name. f must not use the table.
func (t *serviceTable) eachNamed(name string, f func(Service)) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	for _, e := range t.byName[name] {
		f(e.Service)
	}
}

// serviceOf implements [Registry.ServiceOf].
func (t *serviceTable) serviceOf(addr netip.Addr) (Service, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	users := t.byAddr[addr]
	if len(users) == 0 {
		return Service{}, false
	}

	// A virtual address takes precedence over an outdated backend.
	return slices.MinFunc(users, func(a, b *serviceEntry) int {
		if order := trueFirst(slices.Contains(a.Addrs, addr), slices.Contains(b.Addrs, addr)); order != 0 {
			return order
		}
		return b.key().compare(a.key())
	}).Service, true
}

// list returns all services, sorted by name and subnet. The slice must not be modified.
func (t *serviceTable) list() []Service {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.sorted == nil {
		t.sorted = slices.Grow(t.sorted, len(t.byName))
		for _, name := range slices.Sorted(maps.Keys(t.byName)) {
			for _, e := range t.byName[name] {
				t.sorted = append(t.sorted, e.Service)
			}
		}
	}
	return t.sorted
}

// unclaimedAddrs returns the virtual addresses that have lost their holder. The map must not be modified.
func (t *serviceTable) unclaimedAddrs() map[netip.Addr]heldAddr {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.unclaimed
}

// former returns the IPv4 addresses that a service had on holders that have left. Clients may know them.
func (t *serviceTable) former(k serviceKey) []netip.Addr {
	addrs := slices.Clone(t.entry(k).Addrs)
	for _, h := range t.unclaimedAddrs() {
		if h.key() == k {
			addrs = append(addrs, h.Addr.Addr())
		}
	}
	return addrs
}
