package network

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// expiryGrace is how long after the start no address expires. Its service may have gained backends on other
	// peers while this peer was down.
	expiryGrace = time.Minute
	// crowdedSize limits a peer's record together with its virtual addresses, because all other peers store
	// them. A peer whose record is larger frees the addresses of ended services early.
	crowdedSize = 512 << 10
	// forgetTimeout is how long a peer may take to update the rules of all its clients. One stuck peer must not
	// keep a subnet full, so the address is freed after that time even without a response.
	forgetTimeout = 4 * time.Second
	// unconfirmedTime is the time that a peer gets instead if the call fails early, for example because the peer
	// is busy. The update still reaches that peer via the map.
	unconfirmedTime = time.Second
	// checksPerPass is the number of this peer's addresses that each pass of the maintenance compares
	// with the allocator. It keeps the idle cost independent of the number of services.
	checksPerPass = 256
)

// evictor frees the virtual addresses of ended services, once no client translates them any more.
type evictor struct {
	cluster  *cluster
	catalog  *catalog
	roster   *roster
	own      *announcer
	services *services
	ipam     *ipam.Allocator
	log      *slog.Logger

	unchecked []heldAddr // the addresses that expire has yet to compare with the allocator in this round
}

// expire frees this peer's addresses that have expired or are obsolete. uptime is the time since Run has started.
// Only one goroutine may call it.
func (v *evictor) expire(ctx context.Context, uptime time.Duration) {
	if len(v.unchecked) == 0 {
		v.unchecked = v.services.index.heldBy(v.cluster.self())
	}
	count := min(len(v.unchecked), checksPerPass)
	for _, h := range slices.Concat(v.services.orphans(), v.unchecked[:count]) {
		v.freeIfObsolete(ctx, h)
	}
	v.unchecked = v.unchecked[count:]

	ended := v.services.expiring()
	if len(ended) == 0 || uptime < expiryGrace {
		return
	}
	due := time.Now().UnixMilli()
	if v.own.size() > crowdedSize {
		due = max(due, ended[len(ended)/10].Expires)
	}

	expired := slices.DeleteFunc(ended, func(h heldAddr) bool { return h.Expires > due })
	for batch := range slices.Chunk(expired, maxBatch) {
		_, _ = v.retire(ctx, batch) // the allocator reports a failure of its store
	}
}

// freeIfObsolete gives up an address whose network was removed, so that it has no clients, or that another peer
// has allocated during a long absence of this peer.
func (v *evictor) freeIfObsolete(ctx context.Context, h heldAddr) {
	owner := h.owner()
	if v.catalog.isOrphan(h) {
		_ = v.ipam.Free(ctx, owner, h.Addr.Addr()) // dropIfFreed checks the result
	} else if _, err := v.ipam.Verify(ctx, owner); err != nil {
		return // the allocator does not list an unverified address, but has not freed it
	}
	v.services.dropIfFreed(h, v.ipam)
}

// evictable returns the addresses of ended services that an allocation in a subnet could use, in the order in
// which they expire.
func (v *evictor) evictable(subnet netip.Prefix) []holding {
	v.services.update()
	n, _ := v.catalog.table.Load().containing(subnet.Addr())
	if !covers(n.Subnet, subnet) {
		n = Network{}
	}

	list := v.services.index.ended(func(h holding) bool {
		addr := h.Addr.Addr()
		in, _ := v.catalog.table.Load().containing(addr)
		return in.ID == n.ID && subnet.Contains(addr.Prev()) && subnet.Contains(addr.Next())
	})
	return slices.DeleteFunc(list, func(h holding) bool { return !v.cluster.responds(h.holder) || v.services.isNeeded(h.heldAddr) })
}

// evict has the holders free up to n addresses of ended services in a full subnet. It implements [ipam.Allocator.OnFull].
func (v *evictor) evict(ctx context.Context, subnet netip.Prefix, n int) (freed []netip.Addr) {
	if v.cluster.waitSync(ctx) != nil {
		return nil
	}
	var mu sync.Mutex
	for list := v.evictable(subnet); len(list) > 0 && len(freed) < n && ctx.Err() == nil; {
		count, byHolder := min(n-len(freed), len(list), maxBatch), map[peer.Name][]heldAddr{}
		for _, e := range list[:count] {
			byHolder[e.holder] = append(byHolder[e.holder], e.heldAddr)
		}
		list = list[count:]
		var wg sync.WaitGroup
		for holder, batch := range byHolder {
			wg.Go(func() {
				var response []netip.Addr
				err := v.cluster.calls.Call(ctx, holder, "evict", batch, &response)
				mu.Lock()
				defer mu.Unlock()
				freed = append(freed, response[:min(len(response), len(batch))]...)
				if err != nil {
					list = slices.DeleteFunc(list, func(e holding) bool { return e.holder == holder })
				}
			})
		}
		wg.Wait()
	}
	return freed
}

func (v *evictor) handleEvict(ctx context.Context, _ peer.Name, list []heldAddr) ([]netip.Addr, error) {
	if err := v.cluster.waitSync(ctx); err != nil {
		return nil, err
	}
	return v.retire(ctx, list[:min(len(list), maxBatch)])
}

// retire frees the listed addresses that this peer holds and that no peer needs, and returns them. It first
// withdraws them from its record, and keeps them allocated until no client translates them any more. It fails if
// the allocator cannot store the change, because other peers then cannot get the addresses.
func (v *evictor) retire(ctx context.Context, list []heldAddr) (freed []netip.Addr, err error) {
	if ctx.Err() != nil {
		return nil, nil
	}
	list = v.services.withdraw(list)
	if len(list) == 0 {
		return nil, nil
	}
	needed := v.forgetEverywhere(ctx, list)
	v.services.update()
	var kept []heldAddr
	for _, h := range list {
		if ctx.Err() != nil || err != nil || needed[h.Addr.Addr()] || v.services.isNeeded(h) {
			h.Expires = max(h.Expires, time.Now().Add(keepUnserved).UnixMilli())
			kept = append(kept, h)
			continue
		}
		err = v.free(ctx, h)
		v.log.Info("service address released", "service", h.Service, "addr", h.Addr.Addr())
		freed = append(freed, h.Addr.Addr())
	}
	v.services.endRetirement(list, kept)
	return freed, err
}

// free frees an address, and waits up to holdTimeout for the disk. After an error, the address is free in
// memory, or the next run finds it in the allocator's store.
func (v *evictor) free(ctx context.Context, h heldAddr) error {
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	err := v.ipam.Free(ctx, h.owner(), h.Addr.Addr())
	if errors.Is(err, ipam.ErrNotOwned) {
		return nil
	}
	return err
}

// forgetEverywhere waits until the clients on all responsive peers have stopped translating some withdrawn
// addresses. It returns the addresses that a peer still needs.
func (v *evictor) forgetEverywhere(ctx context.Context, list []heldAddr) map[netip.Addr]bool {
	ctx, cancel := context.WithTimeout(ctx, forgetTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	needed := map[netip.Addr]bool{}
	for name := range v.cluster.registries {
		if name == v.cluster.self() || !v.cluster.responds(name) {
			continue
		}
		wg.Go(func() {
			var response []netip.Addr
			if v.cluster.calls.Call(ctx, name, "forget", list, &response) != nil {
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
