package ipam

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// maxPostponed limits the postponed requests of all peers together. A peer repeats a request that did not fit.
const maxPostponed = 1024

// postponed holds the requests that we can decide only once we have the requester's state. A newcomer's
// request can overtake its state, and a denial would fail its claim as a conflict. The zero value is empty.
type postponed struct {
	since map[postponedRequest]time.Time
}

type postponedRequest struct {
	from peer.Name
	want addr.Range
}

// add remembers a peer's request.
func (p *postponed) add(from peer.Name, want addr.Range, now time.Time) {
	if p.since == nil {
		p.since = make(map[postponedRequest]time.Time)
	}
	if len(p.since) < maxPostponed {
		p.since[postponedRequest{from, want}] = now
	}
}

// take removes a peer's requests, and returns their ranges in ascending order.
func (p *postponed) take(from peer.Name) (list []addr.Range) {
	for r := range p.since {
		if r.from == from {
			list = append(list, r.want)
			delete(p.since, r)
		}
	}

	slices.SortFunc(list, func(x, y addr.Range) int { return cmp.Or(x.Start.Compare(y.Start), x.End.Compare(y.End)) })
	return list
}

// expire forgets the requests that their peers would have repeated by now, if they still wanted the addresses.
func (p *postponed) expire(now time.Time) {
	maps.DeleteFunc(p.since, func(_ postponedRequest, at time.Time) bool { return now.Sub(at) > tick })
}
