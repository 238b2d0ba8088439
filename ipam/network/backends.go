package network

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// services keeps this peer's backends and virtual addresses in the index, and derives the table of
// services from the index. It neither allocates nor frees addresses.
type services struct {
	self    peer.Name
	catalog *catalog
	roster  *roster
	own     *announcer
	leases  *leases
	stale   *staleFlag
	index   *serviceIndex
	table   *serviceTable // changed only while mu is held

	onChange   func(changed, removed []Service) // Config.OnServices
	onBackends func(map[netip.Addr]peer.Name)   // Config.OnBackendChanges

	started  atomic.Bool   // the first update has begun
	updating chan struct{} // has an element during an update; taken before mu

	mu       sync.Mutex
	given    []Backend                // the last argument of setBackends, or nil if the backends have changed since
	unheld   map[serviceKey]bool      // the IPv4 services with a backend on this peer whose address no peer holds
	wanted   map[serviceKey]time.Time // the last call of ServiceAddr for each service that still lacks its backend
	retiring map[serviceKey]bool      // the services whose address this peer is about to free
	networks *networkTable            // as of the last update
	hosts    map[netip.Addr]peer.Name // the peer of each backend, likewise
	changed  chan struct{}            // closed and replaced after an update, and when a retirement ends

	// vanished has the services that the table has shown and lost before the first update. That update
	// reports them as removed, because the program may have started with a result of Registry.Services.
	vanished map[serviceKey]Service
}

// notify wakes the callers that wait for s.changed. The caller holds mu.
func (s *services) notify() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// announce applies a change of this peer's backends or addresses, and writes it to the map. The caller holds mu.
func (s *services) announce(change serviceChange) {
	if effect := s.index.apply(s.self, change); effect.len() > 0 {
		s.stale.setServices()
		s.own.publishChange(effect)
	}
}

// setBackends implements [Registry.SetBackends].
func (s *services) setBackends(backends []Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(backends) > 0 && slices.Equal(backends, s.given) {
		return
	}
	s.given = slices.Clone(backends)

	next := make(map[Backend]bool, len(backends))
	for _, b := range backends {
		next[b] = true
	}
	s.changeBackendsLocked(s.index.compareBackends(s.self, next))
}

// changeBackends implements [Registry.ChangeBackends].
func (s *services) changeBackends(removed, added []Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.given = nil
	s.changeBackendsLocked(removed, slices.Clone(added))
}

// changeBackendsLocked may modify added. The caller holds mu.
func (s *services) changeBackendsLocked(removed, added []Backend) {
	added = slices.DeleteFunc(added, Backend.invalid)
	for _, b := range added {
		delete(s.wanted, b.key())
	}

	s.announce(serviceChange{Removed: removed, Added: added, Held: s.withoutExpiry(added)})
}

// noteBackends handles new backends of another peer.
func (s *services) noteBackends(added []Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.announce(serviceChange{Held: s.withoutExpiry(added)})
}

// withoutExpiry returns this peer's addresses for the services of new backends, with their expiry
// canceled. The next update alone would miss a backend that is gone by then.
func (s *services) withoutExpiry(added []Backend) (list []heldAddr) {
	for _, b := range added {
		for _, h := range s.index.heldFor(s.self, b.key()) {
			list = append(list, h.permanent())
		}
	}
	return list
}

// follow adapts this peer's part in a service to a new version of that service. It starts the expiry
// of the addresses if the service has lost its last backend. The caller holds mu.
func (s *services) follow(k serviceKey, e serviceEntry) {
	delete(s.unheld, k)
	if !e.held && k.subnet.Addr().Is4() && s.index.serves(s.self, k) {
		s.unheld[k] = true
	}

	latest := time.Now().Add(keepUnused).UnixMilli()
	held := s.index.heldFor(s.self, k)
	for i, h := range held {
		held[i].Expires = 0
		if len(e.Backends) == 0 {
			held[i].Expires = min(cmp.Or(h.Expires, latest), latest)
		}
	}
	s.announce(serviceChange{Held: held})
}

// limitExpiry brings the expiry times forward if the clock has been set back.
func (s *services) limitExpiry() {
	s.mu.Lock()
	defer s.mu.Unlock()

	latest := time.Now().Add(keepUnused).UnixMilli()
	for _, h := range s.index.ended(func(h holding) bool { return h.holder == s.self && h.Expires > latest }) {
		h.Expires = latest
		s.announce(serviceChange{Held: []heldAddr{h.heldAddr}})
	}
}

// expiring returns this peer's addresses of ended services, in the order in which they expire.
func (s *services) expiring() (list []heldAddr) {
	for _, h := range s.index.ended(func(h holding) bool { return h.holder == s.self }) {
		list = append(list, h.heldAddr)
	}
	return list
}

// orphans returns this peer's addresses whose networks have been removed.
func (s *services) orphans() []heldAddr {
	candidates := s.index.heldOutside(s.self, s.catalog.table.Load())
	return slices.DeleteFunc(candidates, func(h heldAddr) bool { return !s.catalog.isOrphan(h) })
}

// listUnheld returns the services with a backend on this peer that lack their IPv4 address.
func (s *services) listUnheld() []serviceKey {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Keys(s.unheld), serviceKey.compare)
}

// holds reports whether this peer announces an address, with any expiry time.
func (s *services) holds(h heldAddr) bool { return s.index.heldAt(s.self, h.Addr.Addr()).same(h) }

// add announces an address that this peer has allocated.
func (s *services) add(h heldAddr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.holds(h) { // a concurrent call may have allocated the same address
		s.announce(serviceChange{Held: []heldAddr{h}})
	}
}

// dropIfFreed removes an address that the allocator no longer has. The lock
// covers the check, so that the removal cannot undo a concurrent call of add.
func (s *services) dropIfFreed(h heldAddr, allocator *ipam.Allocator) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(allocator.Lookup(h.owner(), h.Addr.Masked()), h.Addr) {
		return
	}
	if s.holds(h) {
		s.announce(serviceChange{Released: []netip.Addr{h.Addr.Addr()}})
	}
}

// want keeps the address of a service for wantedTime, because this peer is about to add a backend. It returns
// the service, whether the address is already being retired, and a channel that is closed when either changes.
func (s *services) want(k serviceKey) (e serviceEntry, retiring bool, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wanted[k] = time.Now()
	return s.table.entry(k), s.retiring[k], s.changed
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
	return time.Since(s.wanted[k]) < wantedTime || s.index.serves(s.self, k) || len(s.table.entry(k).Backends) > 0
}

// withdraw removes the listed addresses from this peer's record if their services have ended, and returns them.
// Their services count as retiring until the caller passes the result to endRetirement.
func (s *services) withdraw(list []heldAddr) (withdrawn []heldAddr) {
	s.update()
	s.mu.Lock()
	defer s.mu.Unlock()

	var change serviceChange
	for _, listed := range list {
		h := s.index.heldAt(s.self, listed.Addr.Addr())
		if !h.same(listed) || !h.isExpiring() || s.retiring[h.key()] || s.isNeededLocked(h) {
			continue
		}
		s.retiring[h.key()] = true
		withdrawn = append(withdrawn, h)
		change.Released = append(change.Released, h.Addr.Addr())
	}

	s.announce(change)
	return withdrawn
}

// endRetirement ends the retirement of withdrawn addresses, and announces the kept addresses again.
func (s *services) endRetirement(withdrawn, kept []heldAddr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range withdrawn {
		delete(s.retiring, h.key())
	}
	s.announce(serviceChange{Held: kept})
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
			return !slices.Contains(s.table.entry(h.key()).Addrs, h.Addr.Addr())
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
