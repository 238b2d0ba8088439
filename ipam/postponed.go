package ipam

import (
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// maxPostponed limits the postponed requests of all peers together. A peer repeats a request that did not fit.
const maxPostponed = 1024

// postponed holds the requests for single addresses that we can decide only once we have the requester's state.
// A newcomer's request can overtake its state, and a denial would fail its claim as a conflict.
// The zero value is empty.
type postponed struct {
	since map[postponedRequest]time.Time
}

type postponedRequest struct {
	from peer.Name
	addr addr.Addr
}

// add remembers a peer's request for an address.
func (p *postponed) add(from peer.Name, a addr.Addr, now time.Time) {
	if p.since == nil {
		p.since = make(map[postponedRequest]time.Time)
	}
	if len(p.since) < maxPostponed {
		p.since[postponedRequest{from, a}] = now
	}
}

// take removes a peer's requests, and returns their addresses in ascending order.
func (p *postponed) take(from peer.Name) (list []addr.Addr) {
	for r := range p.since {
		if r.from == from {
			list = append(list, r.addr)
			delete(p.since, r)
		}
	}

	slices.SortFunc(list, addr.Addr.Compare)
	return list
}

// expire forgets the requests that their peers would have repeated by now, if they still wanted the addresses.
func (p *postponed) expire(now time.Time) {
	maps.DeleteFunc(p.since, func(_ postponedRequest, at time.Time) bool { return now.Sub(at) > tick })
}
