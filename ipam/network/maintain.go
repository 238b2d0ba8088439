package network

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam"
)

const (
	// keepUnused is how long a service without backends keeps its address, which clients may have cached.
	keepUnused = 24 * time.Hour
	// keepUnserved is how long a service keeps its address if it has never had a backend, usually because
	// the request for its first backend has failed.
	keepUnserved = time.Minute
	// expiryGrace is how long after the start no address expires. Its service may have gained backends on other
	// peers while this peer was down.
	expiryGrace = time.Minute
	// maintainInterval also limits how often expiry times and the backends of other peers are written to the store.
	maintainInterval = 10 * time.Second
	// crowdedSize is half the size limit of a value in a gossip map. A peer whose record is larger frees the
	// addresses of ended services early, because it could not announce new backends beyond the limit.
	crowdedSize = 512 << 10
)

// noteBackends cancels the expiry of this peer's addresses for the services of some backends, and reports whether
// there were any. updateExpiry alone would miss a backend that is gone before the table is rebuilt. The caller holds mu.
func (r *Registry) noteBackends(backends []Backend) (changed bool) {
	var served map[serviceKey]bool
	return r.setExpiry(func(h heldAddr) int64 {
		if h.Expires != 0 && served == nil {
			served = make(map[serviceKey]bool, len(backends))
			for _, b := range backends {
				served[b.key()] = true
			}
		}
		if h.Expires == 0 || served[h.key()] {
			return 0
		}
		return h.Expires
	})
}

// updateExpiry starts the expiry of this peer's addresses whose services have lost their last backend.
// The caller holds mu.
func (r *Registry) updateExpiry(table *serviceTable) {
	latest := time.Now().Add(keepUnused).UnixMilli()
	changed := r.setExpiry(func(h heldAddr) int64 {
		switch {
		case len(table.service(h.key()).Backends) > 0:
			return 0
		case h.Expires == 0:
			return latest
		}
		return min(h.Expires, latest) // the clock may have been set back
	})
	if changed {
		r.publishOwn()
	}
}

// setExpiry replaces the expiry time of each of this peer's addresses, and reports whether any has changed.
// The caller holds mu.
func (r *Registry) setExpiry(expires func(heldAddr) int64) (changed bool) {
	for i, h := range r.own.Held {
		if next := expires(h); next != h.Expires {
			if !changed {
				r.own.Held, changed = slices.Clone(r.own.Held), true
			}
			r.own.Held[i].Expires = next
		}
	}
	return changed
}

// maintainServices frees, takes over and stores virtual addresses until ctx is done.
func (r *Registry) maintainServices(ctx context.Context) {
	for started := time.Now(); r.WaitSync(ctx) == nil && ctx.Err() == nil; {
		limited, cancel := context.WithTimeout(ctx, maintainInterval)
		r.forgetDeparted()
		r.updateServices()
		r.mu.Lock()
		own, now := r.own, time.Now()
		due := now.UnixMilli()
		if r.ownSize > crowdedSize {
			due = max(due, earlyExpiry(own.Held))
		}
		maps.DeleteFunc(r.wanted, func(k serviceKey, _ time.Time) bool { return !r.isWanted(k) })
		maps.DeleteFunc(r.leases, func(_ serviceKey, l lease) bool { return now.After(l.expires) })
		r.mu.Unlock()
		var expired []heldAddr
		for _, h := range own.Held {
			if !r.freeIfObsolete(limited, h) && h.Expires != 0 && h.Expires <= due && now.Sub(started) >= expiryGrace {
				expired = append(expired, h)
			}
		}
		for batch := range slices.Chunk(expired, maxBatch) {
			r.retire(limited, batch)
		}
		for _, b := range own.Backends {
			if k := b.key(); k.subnet.Addr().Is4() && !r.table().isHeld(k) {
				_, _ = r.obtain(limited, k) // the Service shows that it has no address, and the next pass retries
			}
		}
		cancel()
		if err := r.saveServices(); err != nil {
			r.cfg.Log.Warn("services not stored", "err", err)
		}
		select {
		case <-r.maintain:
		case <-time.After(maintainInterval):
		case <-ctx.Done():
		}
	}
	_ = r.saveServices() // the next run then starts from the previous state
}

// earlyExpiry returns the time by which a tenth of the ended services will have expired, or 0 if none has ended.
func earlyExpiry(held []heldAddr) int64 {
	var times []int64
	for _, h := range held {
		if h.Expires != 0 {
			times = append(times, h.Expires)
		}
	}
	if len(times) == 0 {
		return 0
	}
	slices.Sort(times)
	return times[len(times)/10]
}

// saveServices stores the state if an expiry time or the record of another peer has changed.
func (r *Registry) saveServices() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var expiring []heldAddr
	for _, h := range r.own.Held {
		if h.Expires != 0 {
			expiring = append(expiring, h)
		}
	}
	if !slices.Equal(expiring, r.state.Expiring) {
		r.state.Expiring, r.unsaved = expiring, true
	}
	return r.save()
}

// isOrphan reports whether the network of an address has been removed.
func (r *Registry) isOrphan(h heldAddr) bool {
	_, exists := r.list.Load().byID[h.Network]
	return h.Network != "" && !exists
}

// freeIfObsolete gives up an address whose network was removed, so that it has no clients, or that another peer
// has allocated during a long absence of this peer.
func (r *Registry) freeIfObsolete(ctx context.Context, h heldAddr) (freed bool) {
	owner := h.owner()
	if r.isOrphan(h) {
		_ = r.cfg.IPAM.Free(ctx, owner, h.Addr.Addr()) // the lookup below shows the result
	} else {
		_, _ = r.cfg.IPAM.Verify(ctx, owner) // likewise
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Contains(r.cfg.IPAM.Lookup(owner, h.Addr.Masked()), h.Addr) {
		return false
	}
	r.own.Held = slices.DeleteFunc(slices.Clone(r.own.Held), h.same)
	r.announce()
	return true
}

// forgetDeparted drops the records of peers that have left and own no addresses any more. That turns a
// suspicion into a fact, because other peers may now allocate the addresses of their backends.
func (r *Registry) forgetDeparted() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.state.Suspects) == 0 {
		return
	}
	ring := r.cfg.IPAM.Status().Entries
	for name, p := range r.state.Peers {
		if r.announcing[name] || len(ring) == 0 || slices.ContainsFunc(ring, func(e ipam.Entry) bool { return e.Peer == name }) {
			continue
		}
		if len(p.Routes) > 0 {
			_ = r.records.Delete(gatewayKey + name.String()) // it fails only when Run has returned
		}
		delete(r.state.Peers, name)
		r.unsaved = true
		r.invalidate()
	}
}
