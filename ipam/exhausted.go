package ipam

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
)

// Exhaustion describes a subnet in which [Allocator.Allocate] has found no free address.
type Exhaustion struct {
	Subnet   netip.Prefix `json:"subnet"`
	Shortage string       `json:"shortage,omitempty"` // see [Allocator.Shortage]
}

// maxExhausted bounds the number of subnets that are remembered as exhausted.
const maxExhausted = 256

// exhaustions remembers the subnets in which a call has failed with ErrExhausted.
//
// The ring counts the free addresses of each range, and a range may extend beyond a subnet. A peer therefore
// cannot know whether a subnet is full until it has asked the owners. Afterwards, it assumes that the subnet
// stays full until it has a free address there itself, or until the owners report more free addresses than
// they did then. The map holds that earlier count.
type exhaustions map[netip.Prefix]uint64

// noteExhausted records that a call has found no address in subnet.
func (rq *requests) noteExhausted(subnet netip.Prefix, now time.Time) {
	rq.pruneExhausted(now)
	if rq.exhaustions == nil {
		rq.exhaustions = exhaustions{}
	}
	if len(rq.exhaustions) < maxExhausted {
		rq.exhaustions[subnet] = rq.freeElsewhere(subnet, now)
	}
}

// freeElsewhere returns the number of free addresses that responsive peers report in the ranges that overlap subnet.
func (rq *requests) freeElsewhere(subnet netip.Prefix, now time.Time) (free uint64) {
	for _, r := range overlapping(rq.ring.Ranges(), addr.FromPrefix(subnet)) {
		if r.Peer != rq.self && rq.members.Reachable(r.Peer) && !rq.history.silent(r.Peer, now) {
			free = sumUp(free, r.Free)
		}
	}
	return free
}

// pruneExhausted forgets the subnets that may have a free address again.
func (rq *requests) pruneExhausted(now time.Time) {
	maps.DeleteFunc(rq.exhaustions, func(subnet netip.Prefix, before uint64) bool {
		_, local := rq.lowestFree(subnet, addr.FromPrefix(subnet).Hosts())
		return local || rq.freeElsewhere(subnet, now) > before
	})
}

// listExhausted returns the subnets in which a call has failed, or is waiting although all owners have denied it.
func (rq *requests) listExhausted(now time.Time) (list []Exhaustion) {
	rq.pruneExhausted(now)
	subnets := slices.Collect(maps.Keys(rq.exhaustions))
	for _, w := range rq.waiting.allocs {
		if w.full {
			subnets = append(subnets, w.subnet)
		}
	}
	slices.SortFunc(subnets, netip.Prefix.Compare)
	for _, subnet := range slices.Compact(subnets) {
		list = append(list, Exhaustion{subnet, rq.shortage(subnet, now)})
	}
	return list
}
