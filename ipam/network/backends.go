package network

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// services keeps this peer's backends and virtual addresses, and combines them with the records of the
// other peers into the table of services. It neither allocates nor frees addresses.
type services struct {
	catalog  *catalog
	roster   *roster
	own      *announcer
	leases   *leases
	stale    *staleFlag
	onChange func([]Service) // Config.OnServices

	onBackends func(map[netip.Addr]peer.Name) // Config.OnBackends

	current  atomic.Pointer[serviceTable] // nil until the first update
	updating chan struct{}                // has an element while the table is rebuilt; taken before mu

	mu       sync.Mutex
	given    []Backend                // the last argument of setBackends
	backends []Backend                // the valid elements of given; never modified
	served   map[serviceKey]bool      // the services of backends
	held     []heldAddr               // never modified
	wanted   map[serviceKey]time.Time // the last call of ServiceAddr for each service that still lacks its backend
	retiring map[serviceKey]bool      // the services whose address this peer is about to free
	networks *networkTable            // as of the last update
	changed  chan struct{}            // closed and replaced after an update, and when a retirement ends
}

// table returns the current snapshot.
func (s *services) table() serviceTable {
	if t := s.current.Load(); t != nil {
		return *t
	}
	return serviceTable{}
}

// visible is like table, but also has the stored services before the first update. Queries that have waited
// for a restart arrive that early.
func (s *services) visible() serviceTable {
	if t := s.current.Load(); t != nil {
		return *t
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return *s.build(s.catalog.applied(), serviceTable{})
}

// build combines the records of all peers. The caller holds mu.
func (s *services) build(networks *networkTable, old serviceTable) *serviceTable {
	self := peerState{name: s.own.cluster.self(), peerRecord: peerRecord{Backends: s.backends, Held: s.held}, announcing: true}
	others, unclaimed := s.roster.allWithUnclaimed()

	table := buildServices(append(others, self), networks, old)
	table.unclaimed = unclaimed
	return table
}

// update rebuilds the table if it is stale, passes it to Config.OnServices if it has changed, and returns it.
func (s *services) update() serviceTable {
	s.updating <- struct{}{}
	defer func() { <-s.updating }()
	old := s.table()
	if !s.stale.services.Swap(false) {
		return old
	}
	s.mu.Lock()
	networks := s.catalog.applied()
	table := s.build(networks, old)
	s.updateExpiry(table)
	if networks != s.networks && slices.ContainsFunc(s.held, s.catalog.isOrphan) {
		chans.Wake(s.roster.maintenanceDue)
	}
	s.networks = networks
	s.mu.Unlock()
	// The allocator must avoid an address from before the clients translate it until after they have stopped.
	before, after := old.virtual(), table.virtual()
	moved := !slices.Equal(before, after)
	if moved {
		s.catalog.reserve(append(before, after...))
	}
	if s.current.CompareAndSwap(nil, table) { // after a restart, the clients still have their rules
		s.leases.setHeld(table.held)
	}
	if s.onBackends != nil && !maps.Equal(table.hosts, old.hosts) {
		s.onBackends(table.hosts)
	}
	// The callback comes first, so that DNS returns a new address only when the clients translate it.
	if s.onChange != nil && !slices.EqualFunc(table.list, old.list, Service.equal) {
		s.onChange(slices.Clone(table.list))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current.Store(table)
	if moved {
		s.catalog.reserve(after)
	}
	s.leases.setHeld(table.held)
	s.notify()
	return *table
}

// notify wakes the callers that wait for s.changed. The caller holds mu.
func (s *services) notify() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// publish writes the backends and the addresses to this peer's record. The caller holds mu.
func (s *services) publish() {
	s.own.publish(func(p *peerRecord) { p.Backends, p.Held = s.backends, s.held })
}

// announce is publish for a change that affects the table. The caller holds mu.
func (s *services) announce() {
	s.stale.set()
	s.publish()
}

// setBackends implements [Registry.SetBackends].
func (s *services) setBackends(backends []Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Equal(backends, s.given) {
		return
	}
	s.given, s.backends = slices.Clone(backends), slices.DeleteFunc(slices.Clone(backends), Backend.invalid)
	s.served = servicesOf(s.backends)
	maps.DeleteFunc(s.wanted, func(k serviceKey, _ time.Time) bool { return s.served[k] })
	s.cancelExpiry(s.served)
	s.announce()
}

// noteBackends handles the backends in a new record of another peer.
func (s *services) noteBackends(backends []Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(s.held, heldAddr.isExpiring) && s.cancelExpiry(servicesOf(backends)) {
		s.announce()
	}
}

// cancelExpiry cancels the expiry of this peer's addresses for some services, and reports whether there were any.
// updateExpiry alone would miss a backend that is gone before the table is rebuilt. The caller holds mu.
func (s *services) cancelExpiry(served map[serviceKey]bool) (changed bool) {
	return s.setExpiry(func(h heldAddr) int64 {
		if h.isExpiring() && served[h.key()] {
			return 0
		}
		return h.Expires
	})
}

// updateExpiry starts the expiry of this peer's addresses whose services have lost their last backend.
// The caller holds mu.
func (s *services) updateExpiry(table *serviceTable) {
	latest := time.Now().Add(keepUnused).UnixMilli()
	changed := s.setExpiry(func(h heldAddr) int64 {
		switch {
		case len(table.service(h.key()).Backends) > 0:
			return 0
		case !h.isExpiring():
			return latest
		}
		return min(h.Expires, latest) // the clock may have been set back
	})
	if changed {
		s.publish()
	}
}

// setExpiry replaces the expiry time of each of this peer's addresses, and reports whether any has changed.
// The caller holds mu.
func (s *services) setExpiry(expires func(heldAddr) int64) (changed bool) {
	for i, h := range s.held {
		if next := expires(h); next != h.Expires {
			if !changed {
				s.held, changed = slices.Clone(s.held), true
			}
			s.held[i].Expires = next
		}
	}
	return changed
}

// add announces an address that this peer has allocated.
func (s *services) add(h heldAddr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.ContainsFunc(s.held, h.same) { // a concurrent call may have allocated the same address
		s.held = append(slices.Clip(s.held), h)
		s.announce()
	}
}

// dropIfFreed removes an address that the allocator no longer has, and reports whether it did. The lock
// covers the check, so that the removal cannot undo a concurrent call of add.
func (s *services) dropIfFreed(h heldAddr, allocator *ipam.Allocator) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(allocator.Lookup(h.owner(), h.Addr.Masked()), h.Addr) {
		return false
	}
	s.held = slices.DeleteFunc(slices.Clone(s.held), h.same)
	s.announce()
	return true
}

// want keeps the address of a service for wantedTime, because this peer is about to add a backend. It returns
// the table, whether the address is already being retired, and a channel that is closed when either changes.
func (s *services) want(k serviceKey) (table serviceTable, retiring bool, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wanted[k] = time.Now()
	return s.table(), s.retiring[k], s.changed
}

// pruneWanted forgets the calls of want that no longer have an effect.
func (s *services) pruneWanted() {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.wanted, func(_ serviceKey, at time.Time) bool { return time.Since(at) >= wantedTime })
}

// isNeeded reports whether the service of an address has backends, or is about to get one on this peer.
func (s *services) isNeeded(h heldAddr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isNeededLocked(h)
}

func (s *services) isNeededLocked(h heldAddr) bool {
	k := h.key()
	return time.Since(s.wanted[k]) < wantedTime || s.served[k] || len(s.table().service(k).Backends) > 0
}

// withdraw removes the listed addresses from this peer's record if their services have ended, and returns them.
// Their services count as retiring until the caller passes the result to endRetirement.
func (s *services) withdraw(list []heldAddr) (withdrawn []heldAddr) {
	s.update()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = slices.DeleteFunc(slices.Clone(s.held), func(h heldAddr) bool {
		if !h.isExpiring() || !slices.ContainsFunc(list, h.same) || s.retiring[h.key()] || s.isNeededLocked(h) {
			return false
		}
		withdrawn, s.retiring[h.key()] = append(withdrawn, h), true
		return true
	})
	if len(withdrawn) > 0 {
		s.announce()
	}
	return withdrawn
}

// endRetirement ends the retirement of withdrawn addresses, and announces the kept addresses again.
func (s *services) endRetirement(withdrawn, kept []heldAddr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range withdrawn {
		delete(s.retiring, h.key())
	}
	if len(kept) > 0 {
		s.held = slices.Concat(s.held, kept)
		s.announce()
	}
	s.notify()
}

// handleForget waits until the withdrawal of some addresses has arrived and Config.OnServices has returned. It
// responds with the addresses that this peer still needs.
func (s *services) handleForget(ctx context.Context, _ peer.Name, list []heldAddr) (needed []netip.Addr, err error) {
	for list = list[:min(len(list), maxBatch)]; ; {
		s.update()
		s.mu.Lock()
		changed := s.changed
		list = slices.DeleteFunc(list, func(h heldAddr) bool {
			if s.isNeededLocked(h) {
				needed = append(needed, h.Addr.Addr())
				return true
			}
			return !slices.Contains(s.table().service(h.key()).Addrs, h.Addr.Addr())
		})
		s.mu.Unlock()
		if len(list) == 0 {
			return needed, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
