package network

import (
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// suspectInterval is how often Config.Suspect is asked about the peers that have backends or routes.
	suspectInterval = 250 * time.Millisecond
	// startGrace is how long after the start no peer becomes suspect. Until the connections and links are
	// up, every peer looks dead, although the kernel may still forward to it.
	startGrace = 5 * time.Second
)

// announce publishes this peer's record after a change of its services or routes. The caller holds mu.
func (r *Registry) announce() {
	r.publishOwn()
	r.announceGateway()
	r.invalidate()
}

// publishOwn writes this peer's record to the map. That fails only when Run has returned. The caller holds mu.
func (r *Registry) publishOwn() {
	if r.own.Nickname = ""; len(r.own.Routes) > 0 {
		r.own.Nickname = r.cfg.Bus.Self().Nickname
	}
	value, _ := json.Marshal(r.own) // plain values
	r.ownSize = len(value)
	_ = r.records.Set(peerKey+r.cfg.Bus.Self().Name.String(), value, gossip.WhileMember())
}

// invalidate has the services and the routes rebuilt. The caller holds mu.
func (r *Registry) invalidate() {
	r.stale = true
	chans.Wake(r.peersChanged)
}

// notePeer handles a change of another peer's record. The services of a peer that has left are kept,
// because its containers may outlive its daemon. The caller holds mu.
func (r *Registry) notePeer(e gossip.MapEvent) {
	var p peerRecord
	name, err := peer.Parse(strings.TrimPrefix(e.Key, peerKey))
	if err != nil || name == r.cfg.Bus.Self().Name || !e.Deleted && json.Unmarshal(e.Value, &p) != nil {
		return
	}
	_, had := r.state.Peers[name]
	switch delete(r.announcing, name); {
	case len(p.Backends)+len(p.Held)+len(p.Routes) > 0:
		p = p.valid()
		r.state.Peers[name], r.announcing[name] = p, true
		if r.noteBackends(p.Backends) {
			r.publishOwn()
		}
	case !had:
		return
	case !e.Deleted:
		delete(r.state.Peers, name)
	}
	r.unsaved = true
	r.invalidate()
}

// valid returns the record without its invalid entries.
func (p peerRecord) valid() peerRecord {
	p.Backends = slices.DeleteFunc(p.Backends, Backend.invalid)
	p.Held = slices.DeleteFunc(p.Held, func(h heldAddr) bool { return h.key().check() != nil || !h.Addr.Addr().Is4() })
	p.Routes = validOffers(p.Routes)
	return p
}

// followBackends keeps the services and the routes up to date until ctx is done.
func (r *Registry) followBackends(ctx context.Context) {
	started, tick := time.Now(), time.NewTimer(suspectInterval)
	defer tick.Stop()
	for changed := true; ; {
		poll, differs := r.findSuspects(time.Since(started) < startGrace)
		if differs || changed || r.holdsGateway() {
			r.updateRoutes()
		}
		if differs || changed {
			r.updateServices()
		}
		if tick.Stop(); poll {
			tick.Reset(suspectInterval)
		}
		select {
		case <-r.peersChanged:
			changed = true
		case <-tick.C:
			changed = false
		case <-ctx.Done():
			return
		}
	}
}

// findSuspects updates the set of suspect peers, and reports whether it has changed. poll is true if a
// suspicion could begin or end without a new record, and would affect a backend or a route.
func (r *Registry) findSuspects(starting bool) (poll, changed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state.Suspects == nil {
		r.state.Suspects = map[peer.Name]bool{}
	}
	for name, p := range r.state.Peers {
		poll = poll || starting || len(p.Backends)+len(p.Routes) > 0
		if !r.state.Suspects[name] && !starting && (!r.announcing[name] || r.suspect(name)) {
			r.state.Suspects[name], r.suspectSince[name], changed = true, time.Now(), true
		}
	}
	for name := range r.state.Suspects {
		if _, known := r.state.Peers[name]; !known || r.announcing[name] && !r.suspect(name) {
			delete(r.state.Suspects, name)
			delete(r.suspectSince, name)
			changed = true
		}
	}
	r.unsaved, r.stale = r.unsaved || changed, r.stale || changed
	return poll, changed
}

func (r *Registry) suspect(name peer.Name) bool { return r.cfg.Suspect != nil && r.cfg.Suspect(name) }

// updateServices rebuilds the table of services if it is stale, and passes it to Config.OnServices if it has changed.
func (r *Registry) updateServices() {
	r.updating <- struct{}{}
	defer func() { <-r.updating }()
	old := r.table()
	r.mu.Lock()
	if !r.stale {
		r.mu.Unlock()
		return
	}
	table := r.buildServices(old)
	r.stale = false
	r.updateExpiry(table)
	// The allocator must avoid an address from before the clients translate it until after they have stopped.
	virtual := table.virtual()
	moved := !slices.Equal(virtual, r.reserved)
	if moved {
		r.reserved = append(r.reserved, virtual...)
		r.exclude()
	}
	r.mu.Unlock()
	r.services.CompareAndSwap(nil, table) // after a restart, the clients still have their rules
	// The callback comes first, so that DNS returns a new address only when the clients translate it.
	if r.cfg.OnServices != nil && !slices.EqualFunc(table.list, old.list, Service.equal) {
		r.cfg.OnServices(slices.Clone(table.list))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.services.Store(table)
	if moved {
		r.reserved = virtual
		r.exclude()
	}
	maps.DeleteFunc(r.leases, func(k serviceKey, _ lease) bool { return table.held[k] })
	r.notify()
}

// The ranks of backends. Only the backends with the best rank in their service get new connections, so
// a service never loses its last backend on suspicion.
const (
	rankReady = iota
	rankSuspect
	rankNotReady
	ranks
)

// buildServices combines the records of all peers. The caller holds mu.
func (r *Registry) buildServices(old serviceTable) *serviceTable {
	type parts struct {
		addrs    []netip.Addr
		backends [ranks][]netip.Addr
	}
	all, held := make(map[serviceKey]*parts, len(old.list)), make(map[serviceKey]bool, len(old.held))
	of := func(k serviceKey) *parts {
		if all[k] == nil {
			all[k] = new(parts)
		}
		return all[k]
	}
	add := func(p peerRecord, member, suspect bool) {
		for _, h := range p.Held {
			k := h.key()
			s := of(k) // a service exists even without backends
			s.addrs, held[k] = append(s.addrs, h.Addr.Addr()), held[k] || member
		}
		for _, b := range p.Backends {
			s, rank := of(b.key()), rankReady
			if b.NotReady {
				rank = rankNotReady
			} else if suspect {
				rank = rankSuspect
			}
			s.backends[rank] = append(s.backends[rank], b.Addr.Addr())
		}
	}
	add(r.own, true, false)
	for name, p := range r.state.Peers {
		add(p, r.announcing[name], r.state.Suspects[name])
	}
	keys := slices.SortedFunc(maps.Keys(all), func(a, b serviceKey) int {
		if a.name != b.name {
			return strings.Compare(a.name, b.name)
		}
		return a.subnet.Compare(b.subnet)
	})
	list := slices.Grow([]Service(nil), len(keys))
	for _, k := range keys {
		s, lists := Service{Name: k.name, Subnet: k.subnet, Addrs: sorted(all[k].addrs)}, all[k].backends[:]
		if n, _ := r.Containing(k.subnet.Addr()); n.Subnet == k.subnet || n.Subnet6 == k.subnet {
			s.Network = n.Name
		}
		if k.subnet.Addr().Is6() || len(s.Addrs) == 0 {
			s.Addrs = old.service(k).Addrs // in IPv4, the holder has left, and a peer with backends is about to take over
		}
		if k.subnet.Addr().Is6() && len(s.Addrs) == 0 {
			s.Addrs = []netip.Addr{k.candidate(0)}
		}
		if best := slices.IndexFunc(lists, func(list []netip.Addr) bool { return len(list) > 0 }); best >= 0 {
			s.Backends, s.Standby = sorted(lists[best]), sorted(slices.Concat(lists[best+1:]...))
		}
		list = append(list, s)
	}
	table := newServiceTable(list)
	table.held = held
	return table
}

// sorted sorts addresses in place, and removes duplicates.
func sorted(addrs []netip.Addr) []netip.Addr {
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Clip(slices.Compact(addrs))
}
