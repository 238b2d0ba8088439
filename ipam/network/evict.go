package network

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// wantedTime is how long after a call of ServiceAddr the address is kept for the backend that is to follow.
	wantedTime = 10 * time.Second
	// forgetTimeout is how long a peer may take to update the rules of all its clients. One stuck peer must not
	// keep a subnet full, so the address is freed after that time even without a response.
	forgetTimeout = 4 * time.Second
	// unconfirmedTime is the time that a peer gets instead if it cannot confirm the update, as release 0.5 cannot.
	unconfirmedTime = time.Second
	// maxBatch keeps a request below the size limit of package rpc.
	maxBatch = 64
)

// An ended is the address of a service without backends.
type ended struct {
	heldAddr
	holder peer.Name
}

// evictable returns the addresses of ended services that an allocation in a subnet could use, in the order in
// which they expire.
func (r *Registry) evictable(subnet netip.Prefix) (list []ended) {
	r.updateServices()
	n, _ := r.Containing(subnet.Addr())
	if !covers(n.Subnet, subnet) {
		n = Network{}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	add := func(holder peer.Name, held []heldAddr) {
		for _, h := range held {
			addr := h.Addr.Addr()
			if h.Expires == 0 || !subnet.Contains(addr.Prev()) || !subnet.Contains(addr.Next()) || r.isNeeded(h) {
				continue
			}
			if in, _ := r.Containing(addr); in.ID == n.ID {
				list = append(list, ended{h, holder})
			}
		}
	}
	add(r.cfg.Bus.Self().Name, r.own.Held)
	for name, p := range r.state.Peers {
		if r.announcing[name] && r.responds(name) {
			add(name, p.Held)
		}
	}
	slices.SortFunc(list, func(a, b ended) int { return cmp.Or(cmp.Compare(a.Expires, b.Expires), a.Addr.Compare(b.Addr)) })
	return list
}

// isWanted reports whether this peer is about to add a backend to a service. The caller holds mu.
func (r *Registry) isWanted(k serviceKey) bool { return time.Since(r.wanted[k]) < wantedTime }

// isNeeded reports whether the service of an address has backends, or is about to get one on this peer.
// The caller holds mu.
func (r *Registry) isNeeded(h heldAddr) bool {
	k := h.key()
	return r.isWanted(k) || len(r.table().service(k).Backends) > 0 ||
		r.stale && slices.ContainsFunc(r.own.Backends, func(b Backend) bool { return b.key() == k })
}

// evict has the holders free up to n addresses of ended services in a full subnet. It implements [ipam.Allocator.OnFull].
func (r *Registry) evict(ctx context.Context, subnet netip.Prefix, n int) (freed []netip.Addr) {
	if r.WaitSync(ctx) != nil {
		return nil
	}
	var mu sync.Mutex
	for list := r.evictable(subnet); len(list) > 0 && len(freed) < n && ctx.Err() == nil; {
		count, byHolder := min(n-len(freed), len(list), maxBatch), map[peer.Name][]heldAddr{}
		for _, e := range list[:count] {
			byHolder[e.holder] = append(byHolder[e.holder], e.heldAddr)
		}
		list = list[count:]
		var wg sync.WaitGroup
		for holder, batch := range byHolder {
			wg.Go(func() {
				var response []netip.Addr
				err := r.calls.Call(ctx, holder, "evict", batch, &response)
				mu.Lock()
				defer mu.Unlock()
				if freed = append(freed, response[:min(len(response), len(batch))]...); err != nil {
					list = slices.DeleteFunc(list, func(e ended) bool { return e.holder == holder })
				}
			})
		}
		wg.Wait()
	}
	return freed
}

func (r *Registry) handleEvict(ctx context.Context, _ peer.Name, list []heldAddr) ([]netip.Addr, error) {
	if err := r.WaitSync(ctx); err != nil {
		return nil, err
	}
	return r.retire(ctx, list[:min(len(list), maxBatch)]), nil
}

// retire frees the listed addresses that this peer holds and that no peer needs, and returns them. It first
// withdraws them from its record, and keeps them allocated until no client translates them any more.
func (r *Registry) retire(ctx context.Context, list []heldAddr) (freed []netip.Addr) {
	if ctx.Err() != nil {
		return nil
	}
	if list = r.withdraw(list); len(list) == 0 {
		return nil
	}
	needed := r.forgetEverywhere(ctx, list)
	r.updateServices()
	var kept []heldAddr
	for _, h := range list {
		r.mu.Lock()
		keep := ctx.Err() != nil || needed[h.Addr.Addr()] || r.isNeeded(h)
		r.mu.Unlock()
		if keep {
			h.Expires = max(h.Expires, time.Now().Add(keepUnserved).UnixMilli())
			kept = append(kept, h)
			continue
		}
		// After any error, the address is free in memory, or the next run finds it in the allocator's store.
		_ = r.cfg.IPAM.Free(ctx, h.owner(), h.Addr.Addr())
		r.cfg.Log.Info("service address released", "service", h.Service, "addr", h.Addr.Addr())
		freed = append(freed, h.Addr.Addr())
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range list {
		delete(r.retiring, h.key())
	}
	if len(kept) > 0 {
		r.own.Held = slices.Concat(r.own.Held, kept)
		r.announce()
	}
	r.notify()
	return freed
}

// withdraw removes the listed addresses from this peer's record if their services have ended, and returns them.
func (r *Registry) withdraw(list []heldAddr) (withdrawn []heldAddr) {
	r.updateServices()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.own.Held = slices.DeleteFunc(slices.Clone(r.own.Held), func(h heldAddr) bool {
		if h.Expires == 0 || !slices.ContainsFunc(list, h.same) || r.retiring[h.key()] || r.isNeeded(h) {
			return false
		}
		withdrawn, r.retiring[h.key()] = append(withdrawn, h), true
		return true
	})
	if len(withdrawn) > 0 {
		r.announce()
	}
	return withdrawn
}

// forgetEverywhere waits until the clients on all responsive peers have stopped translating some withdrawn
// addresses. It returns the addresses that a peer still needs.
func (r *Registry) forgetEverywhere(ctx context.Context, list []heldAddr) map[netip.Addr]bool {
	ctx, cancel := context.WithTimeout(ctx, forgetTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	needed := map[netip.Addr]bool{}
	for _, m := range r.cfg.Bus.Members() {
		if !r.hasRecord(m.Name) || m.Name == r.cfg.Bus.Self().Name || !r.responds(m.Name) {
			continue
		}
		wg.Go(func() {
			var response []netip.Addr
			if r.calls.Call(ctx, m.Name, "forget", list, &response) != nil {
				_ = backoff.Sleep(ctx, unconfirmedTime) // the caller checks its context
			}
			mu.Lock()
			defer mu.Unlock()
			for _, addr := range response[:min(len(response), len(list))] {
				needed[addr] = true
			}
		})
	}
	wg.Wait()
	return needed
}

// handleForget waits until the withdrawal of some addresses has arrived and Config.OnServices has returned. It
// responds with the addresses that this peer still needs.
func (r *Registry) handleForget(ctx context.Context, _ peer.Name, list []heldAddr) (needed []netip.Addr, err error) {
	for list = list[:min(len(list), maxBatch)]; ; {
		r.updateServices()
		r.mu.Lock()
		changed := r.changed
		list = slices.DeleteFunc(list, func(h heldAddr) bool {
			if r.isNeeded(h) {
				needed = append(needed, h.Addr.Addr())
				return true
			}
			return !slices.Contains(r.table().service(h.key()).Addrs, h.Addr.Addr())
		})
		r.mu.Unlock()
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
