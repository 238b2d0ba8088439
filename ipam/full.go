package ipam

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxAsked is how many requests for ranges a call sends before it trusts the ring that its subnet is full. A
	// named network has about three owners, but the default subnet has as many owners as there are hosts.
	maxAsked = 8
	// evictPause follows an eviction that has freed nothing, because the attempt itself may wake the waiting calls.
	evictPause = 250 * time.Millisecond
)

// OnFull sets the function that makes room in a full subnet. A subnet is full if calls of [Allocator.Allocate]
// wait for it, and no responsive peer has a free address there. Run then calls evict, one call at a time, with
// the number of missing addresses. It repeats the call every few seconds while the subnet stays full.
//
// evict may free up to n addresses in the subnet, on this peer or on other peers, and returns them. The allocator
// requests them for the waiting calls. evict may call the allocator, and must return when ctx is done. Package
// ipam/network calls OnFull, to release the virtual addresses of services without backends.
func (a *Allocator) OnFull(evict func(ctx context.Context, subnet netip.Prefix, n int) []netip.Addr) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.core.requests.eviction.evict = evict
}

// eviction is the state of [Allocator.OnFull].
type eviction struct {
	evict    func(context.Context, netip.Prefix, int) []netip.Addr // may be nil
	wake     chan struct{}                                         // wakes evictLoop
	expected map[addr.Addr]time.Time                               // evicted addresses that were requested, and when
}

// evictLoop makes room in full subnets until ctx is done.
func (a *Allocator) evictLoop(ctx context.Context) {
	rq := a.core.requests
	for {
		select {
		case <-ctx.Done():
			return
		case <-rq.eviction.wake:
		}
		a.mu.Lock()
		evict, missing := rq.eviction.evict, rq.missing(a.now())
		a.mu.Unlock()
		fruitless := len(missing) > 0
		for subnet, n := range missing {
			freed := evict(ctx, subnet, n)
			fruitless = fruitless && len(freed) == 0
			a.mu.Lock()
			rq.requestEvicted(freed, a.now())
			if len(freed) == 0 {
				rq.evictionFailed(subnet, a.now())
			}
			a.unlock()
		}
		if fruitless {
			_ = backoff.Sleep(ctx, evictPause) // the select checks the context
		}
	}
}

// checkFull is called when no peer reports a free address for a call. The reports can be half a minute old, so
// it first asks the owners of the subnet, one at a time. If they all deny the request, it wakes evictLoop, or
// fails a call that does not want to wait.
func (rq *requests) checkFull(w *waiter, now time.Time) {
	if rq.eviction.evict == nil && !w.prefers.FailIfFull {
		return
	}
	if slices.ContainsFunc(w.asked, func(d denial) bool { return rq.history.awaits(d.to, now) }) {
		return
	}

	first := slices.IndexFunc(rq.waiting.allocs, func(x *waiter) bool { return x.subnet == w.subnet })
	if first >= 0 && rq.waiting.allocs[first] != w && !w.prefers.FailIfFull {
		chans.Wake(rq.eviction.wake) // the first call that waits for the subnet asks on behalf of all
		return
	}

	ranges := rq.ring.Ranges()
	for _, want := range rq.requestable(w.subnet) {
		for _, r := range overlapping(ranges, want) {
			responsive := r.Peer != rq.self && rq.members.Reachable(r.Peer) && !rq.history.silent(r.Peer, now)
			if responsive && len(w.asked) < maxAsked && !slices.Contains(w.asked, denial{r.Peer, want}) {
				rq.ask(w, want, []peer.Name{r.Peer}, now)
				return
			}
		}
	}

	w.full = true
	if rq.eviction.evict == nil {
		rq.failFull(w, now)
		return
	}
	chans.Wake(rq.eviction.wake)
}

// failFull ends a call that has found its subnet full.
func (rq *requests) failFull(w *waiter, now time.Time) {
	rq.noteExhausted(w.subnet, now)
	w.answer(netip.Prefix{}, rq.exhausted(w.subnet, now))
}

// evictionFailed ends the calls that do not want to wait for a subnet in which nothing could be evicted.
func (rq *requests) evictionFailed(subnet netip.Prefix, now time.Time) {
	for _, w := range rq.waiting.allocs {
		if w.subnet == subnet && w.full && w.prefers.FailIfFull {
			rq.failFull(w, now)
		}
	}
	rq.waiting.allocs = unanswered(rq.waiting.allocs)
}

// missing returns the number of addresses to evict in each full subnet.
func (rq *requests) missing(now time.Time) map[netip.Prefix]int {
	if rq.eviction.evict == nil {
		return nil
	}
	count, counted := make(map[netip.Prefix]int), make(map[Holding]bool)
	for _, w := range rq.waiting.allocs {
		// Only the first call for a subnet is marked as full. The calls of one owner share an address.
		if call := (Holding{w.owner, w.subnet}); (w.full || count[w.subnet] > 0) && !counted[call] {
			count[w.subnet]++
			counted[call] = w.owner != Anonymous
		}
	}
	for a, requested := range rq.eviction.expected {
		if now.Sub(requested).Abs() >= tick {
			delete(rq.eviction.expected, a)
			continue
		}
		for subnet := range count {
			if subnet.Contains(a.Netip(rq.is4())) {
				count[subnet]--
			}
		}
	}
	maps.DeleteFunc(count, func(_ netip.Prefix, n int) bool { return n <= 0 })
	return count
}

// noteEvicted stops expecting the evicted addresses that have arrived.
func (rq *requests) noteEvicted() {
	maps.DeleteFunc(rq.eviction.expected, func(a addr.Addr, _ time.Time) bool { return rq.isUsable(a) })
}

// requestEvicted asks for the evicted addresses in other peers' ranges. Their owners report them as free only later.
func (rq *requests) requestEvicted(freed []netip.Addr, now time.Time) {
	for _, ip := range freed {
		a := addr.FromNetip(ip)
		if owner := rq.authority(a); owner != rq.self && rq.prefix.Contains(ip) {
			rq.out.request(request{want: addr.Single(a), to: []peer.Name{owner}})
			rq.eviction.expected[a] = now
		}
	}
}
