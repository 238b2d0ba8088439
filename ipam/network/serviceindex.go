package network

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// serviceIndex holds the backends and the virtual addresses of all peers, including this peer. It
// records which services a change affects, so that only those services are derived again. It is
// safe for concurrent use, and calls no other part.
type serviceIndex struct {
	mu        sync.Mutex
	peers     map[peer.Name]*contribution
	services  map[serviceKey]serviceParts
	byBackend map[netip.Addr][]placement
	expiring  map[holding]bool

	// The changes since the last call of takeChanges.
	changed map[serviceKey]bool
	moved   map[netip.Addr]bool // the addresses of backends
}

// A contribution is one peer's part in the services.
type contribution struct {
	backends   map[Backend]bool
	held       map[netip.Addr]heldAddr
	state      presence.State // as in standing
	announcing bool           // as in peerState
}

// serviceParts is what all peers contribute to one service.
type serviceParts struct {
	backends []placement
	held     []holding
}

// A placement is a backend with its peer.
type placement struct {
	Backend
	host peer.Name
}

// A holding is a virtual address with its peer.
type holding struct {
	heldAddr
	holder peer.Name
}

// A serviceChange changes the contribution of one peer. Applying it twice does no harm.
type serviceChange struct {
	Removed  []Backend    `json:"removed,omitempty"`
	Added    []Backend    `json:"added,omitempty"`
	Released []netip.Addr `json:"released,omitempty"`
	Held     []heldAddr   `json:"held,omitempty"` // new addresses, and new expiry times
}

func (c serviceChange) len() int {
	return len(c.Removed) + len(c.Added) + len(c.Released) + len(c.Held)
}

// valid returns a change from another peer or from the store without its invalid entries.
func (c serviceChange) valid() serviceChange {
	c.Added = slices.DeleteFunc(c.Added, Backend.invalid)
	c.Held = slices.DeleteFunc(c.Held, heldAddr.invalid)
	return c
}

func newServiceIndex() *serviceIndex {
	return &serviceIndex{
		peers:     map[peer.Name]*contribution{},
		services:  map[serviceKey]serviceParts{},
		byBackend: map[netip.Addr][]placement{},
		expiring:  map[holding]bool{},
		changed:   map[serviceKey]bool{},
		moved:     map[netip.Addr]bool{},
	}
}

// of returns the contribution of a peer for reading. It is empty for an unknown peer. The caller holds mu.
func (x *serviceIndex) of(name peer.Name) contribution {
	if c := x.peers[name]; c != nil {
		return *c
	}
	return contribution{}
}

// edit is like of, but adds an unknown peer. The caller holds mu.
func (x *serviceIndex) edit(name peer.Name) *contribution {
	if x.peers[name] == nil {
		x.peers[name] = &contribution{backends: map[Backend]bool{}, held: map[netip.Addr]heldAddr{}}
	}
	return x.peers[name]
}

// apply changes the contribution of a peer atomically, and returns the part of the change that had
// an effect. The new entries must be valid.
func (x *serviceIndex) apply(name peer.Name, change serviceChange) (effect serviceChange) {
	x.mu.Lock()
	defer x.mu.Unlock()
	c := x.edit(name)

	for _, b := range change.Removed {
		if c.backends[b] {
			x.removeBackend(c, placement{b, name})
			effect.Removed = append(effect.Removed, b)
		}
	}
	for _, b := range change.Added {
		if !c.backends[b] {
			x.addBackend(c, placement{b, name})
			effect.Added = append(effect.Added, b)
		}
	}

	for _, addr := range change.Released {
		if h, held := c.held[addr]; held {
			x.removeHeld(c, holding{h, name})
			effect.Released = append(effect.Released, addr)
		}
	}
	for _, h := range change.Held {
		old, held := c.held[h.Addr.Addr()]
		if old == h {
			continue
		}
		if held {
			x.removeHeld(c, holding{old, name})
		}
		x.addHeld(c, holding{h, name})
		effect.Held = append(effect.Held, h)
	}
	return effect
}

func (x *serviceIndex) addBackend(c *contribution, p placement) {
	c.backends[p.Backend] = true
	x.editService(p.key(), func(s *serviceParts) { s.backends = append(s.backends, p) })

	addr := p.Addr.Addr()
	x.byBackend[addr] = append(x.byBackend[addr], p)
	x.moved[addr] = true
}

func (x *serviceIndex) removeBackend(c *contribution, p placement) {
	delete(c.backends, p.Backend)
	x.editService(p.key(), func(s *serviceParts) { s.backends = without(s.backends, p) })

	addr := p.Addr.Addr()
	removeFrom(x.byBackend, addr, p)
	x.moved[addr] = true
}

func (x *serviceIndex) addHeld(c *contribution, h holding) {
	c.held[h.Addr.Addr()] = h.heldAddr
	x.editService(h.key(), func(s *serviceParts) { s.held = append(s.held, h) })
	if h.isExpiring() {
		x.expiring[h] = true
	}
}

func (x *serviceIndex) removeHeld(c *contribution, h holding) {
	delete(c.held, h.Addr.Addr())
	x.editService(h.key(), func(s *serviceParts) { s.held = without(s.held, h) })
	delete(x.expiring, h)
}

func (x *serviceIndex) editService(k serviceKey, edit func(*serviceParts)) {
	parts := x.services[k]
	edit(&parts)

	x.services[k] = parts
	if len(parts.backends)+len(parts.held) == 0 {
		delete(x.services, k)
	}
	x.changed[k] = true
}

// removeFrom deletes a value from the list for a key, and the key with its last value.
func removeFrom[K, V comparable](lists map[K][]V, key K, value V) {
	lists[key] = without(lists[key], value)
	if len(lists[key]) == 0 {
		delete(lists, key)
	}
}

// setPresence records how the backends and addresses of a peer are to be treated.
func (x *serviceIndex) setPresence(name peer.Name, state presence.State, announcing bool) {
	x.mu.Lock()
	defer x.mu.Unlock()

	c := x.edit(name)
	if c.state == state && c.announcing == announcing {
		return
	}
	c.state = state
	c.announcing = announcing

	for b := range c.backends {
		x.changed[b.key()] = true
		x.moved[b.Addr.Addr()] = true
	}
	for _, h := range c.held {
		x.changed[h.key()] = true
	}
}

// drop removes a peer with its contribution.
func (x *serviceIndex) drop(name peer.Name) {
	x.mu.Lock()
	defer x.mu.Unlock()

	c := x.edit(name)
	for b := range c.backends {
		x.removeBackend(c, placement{b, name})
	}
	for _, h := range c.held {
		x.removeHeld(c, holding{h, name})
	}
	delete(x.peers, name)
}

// markSubnets marks the services in the subnets as changed.
func (x *serviceIndex) markSubnets(subnets map[netip.Prefix]bool) {
	x.mu.Lock()
	defer x.mu.Unlock()

	for k := range x.services {
		if subnets[k.subnet] {
			x.changed[k] = true
		}
	}
}

// compareBackends returns the difference between the backends of a peer and a set.
func (x *serviceIndex) compareBackends(name peer.Name, next map[Backend]bool) (removed, added []Backend) {
	x.mu.Lock()
	defer x.mu.Unlock()

	have := x.of(name).backends
	for b := range have {
		if !next[b] {
			removed = append(removed, b)
		}
	}
	for b := range next {
		if !have[b] {
			added = append(added, b)
		}
	}

	slices.SortFunc(removed, Backend.compare)
	slices.SortFunc(added, Backend.compare)
	return removed, added
}

// backendsOf returns the sorted backends of a peer.
func (x *serviceIndex) backendsOf(name peer.Name) []Backend {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.SortedFunc(maps.Keys(x.of(name).backends), Backend.compare)
}

// heldBy returns the sorted virtual addresses of a peer.
func (x *serviceIndex) heldBy(name peer.Name) []heldAddr {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.SortedFunc(maps.Values(x.of(name).held), func(a, b heldAddr) int { return a.Addr.Addr().Compare(b.Addr.Addr()) })
}

// heldOutside returns the virtual addresses of a peer whose named networks a table lacks.
func (x *serviceIndex) heldOutside(name peer.Name, networks *networkTable) (list []heldAddr) {
	x.mu.Lock()
	defer x.mu.Unlock()

	for _, h := range x.of(name).held {
		if h.Network == "" {
			continue
		}
		if _, exists := networks.byID[h.Network]; !exists {
			list = append(list, h)
		}
	}
	return list
}

// len returns the number of services plus the number of backends.
func (x *serviceIndex) len() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.services) + len(x.byBackend)
}

// count returns the number of backends and of virtual addresses that a peer has.
func (x *serviceIndex) count(name peer.Name) (backends, held int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.of(name).backends), len(x.of(name).held)
}

// heldAt returns a peer's record of a virtual address, which is zero if the peer does not hold the address.
func (x *serviceIndex) heldAt(name peer.Name, addr netip.Addr) heldAddr {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.of(name).held[addr]
}

// heldFor returns the virtual addresses that a peer holds for a service.
func (x *serviceIndex) heldFor(name peer.Name, k serviceKey) (list []heldAddr) {
	x.mu.Lock()
	defer x.mu.Unlock()

	for _, h := range x.services[k].held {
		if h.holder == name {
			list = append(list, h.heldAddr)
		}
	}
	return list
}

// serves reports whether a peer has a backend of a service.
func (x *serviceIndex) serves(name peer.Name, k serviceKey) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.ContainsFunc(x.services[k].backends, func(p placement) bool { return p.host == name })
}

// useOf returns the number of a peer's virtual addresses in a network, and whether it has a backend there.
func (x *serviceIndex) useOf(name peer.Name, n Network) (virtual uint64, hasBackend bool) {
	x.mu.Lock()
	defer x.mu.Unlock()

	for _, h := range x.of(name).held {
		if h.Network == n.ID {
			virtual++
		}
	}
	for b := range x.of(name).backends {
		hasBackend = hasBackend || n.Contains(b.Addr.Addr())
	}
	return virtual, hasBackend
}

// hasEnded reports whether any peer holds an address for a service without backends.
func (x *serviceIndex) hasEnded() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.expiring) > 0
}

// ended returns the addresses of services without backends whose holders match, in the order in
// which they expire. It omits the holders that have left. match must not use the index.
func (x *serviceIndex) ended(match func(holding) bool) (list []holding) {
	x.mu.Lock()
	defer x.mu.Unlock()

	for h := range x.expiring {
		if match(h) && x.peers[h.holder].announcing {
			list = append(list, h)
		}
	}
	slices.SortFunc(list, func(a, b holding) int { return cmp.Or(cmp.Compare(a.Expires, b.Expires), a.Addr.Compare(b.Addr)) })
	return list
}

// takeChanges derives the services that may have changed since the last call, in the order of their
// keys. It also returns the peer of each backend that may have moved, which is zero if the backend is gone.
func (x *serviceIndex) takeChanges(networks *networkTable, table *serviceTable) (changes []entryChange, hosts map[netip.Addr]peer.Name) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.changed) == 0 {
		return nil, nil
	}

	for _, k := range slices.SortedFunc(maps.Keys(x.changed), serviceKey.compare) {
		before := table.entry(k)
		changes = append(changes, entryChange{k, before, x.derive(k, networks, before.Addrs)})
	}
	hosts = make(map[netip.Addr]peer.Name, len(x.moved))
	for addr := range x.moved {
		hosts[addr] = x.hostOf(addr)
	}

	// A cleared map would keep its size, and iterating over it would cost as much as the largest burst.
	x.changed = map[serviceKey]bool{}
	x.moved = map[netip.Addr]bool{}
	return changes, hosts
}

// derive combines the contributions to a service whose virtual addresses were former. The result
// is zero if the service does not exist. The caller holds mu.
func (x *serviceIndex) derive(k serviceKey, networks *networkTable, former []netip.Addr) (e serviceEntry) {
	parts := x.services[k]

	var ranked [ranks][]netip.Addr
	for _, p := range parts.backends {
		if state := x.peers[p.host].state; state != presence.Gone {
			rank := rankBackend(p.Backend, state)
			ranked[rank] = append(ranked[rank], p.Addr.Addr())
		}
	}
	if best := slices.IndexFunc(ranked[:], func(list []netip.Addr) bool { return len(list) > 0 }); best >= 0 {
		e.Backends = sorted(ranked[best])
		e.Standby = sorted(slices.Concat(ranked[best+1:]...))
		e.ready = best == rankReady
	}

	for _, h := range parts.held {
		e.Addrs = append(e.Addrs, h.Addr.Addr())
		e.held = true
		e.heldByMember = e.heldByMember || x.peers[h.holder].announcing
	}
	if !e.held && len(e.Backends) == 0 {
		return serviceEntry{}
	}

	switch {
	case k.subnet.Addr().Is6():
		e.Addrs = []netip.Addr{k.candidate(0)}
	case e.held:
		e.Addrs = sorted(e.Addrs)
	default:
		e.Addrs = former // the holder has left, and a peer with backends is about to take over
	}

	e.Name = k.name
	e.Subnet = k.subnet
	if n, _ := networks.containing(k.subnet.Addr()); n.Subnet == k.subnet || n.Subnet6 == k.subnet {
		e.Network = n.Name
	}
	return e
}

// hostOf returns the peer of a backend, or zero. A workload that was recovered from a failed host
// is in the records of both hosts, so the best rank wins. The caller holds mu.
func (x *serviceIndex) hostOf(addr netip.Addr) (host peer.Name) {
	best := ranks
	for _, p := range x.byBackend[addr] {
		state := x.peers[p.host].state
		if rank := rankBackend(p.Backend, state); rank < best && state != presence.Gone {
			host, best = p.host, rank
		}
	}
	return host
}
