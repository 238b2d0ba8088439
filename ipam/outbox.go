package ipam

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// These constants limit the size of an outbox. Dropping further messages is harmless: a peer
// repeats its request at every tick until it gets a response, and anti-entropy delivers the rings.
const (
	maxRequests = 4096
	maxDenials  = 1024
	maxUpdates  = 1024
	maxQueries  = 1024
)

// An outbox collects messages until the changes that they depend on are stored. The zero value is
// empty.
type outbox struct {
	broadcast bool                   // send our state to all peers
	gossip    bool                   // send our state to some neighbours
	changes   bool                   // send the changes of our ranges to all peers
	changed   []addr.Range           // those changes; see [core.takeOut]
	grantees  map[peer.Name]struct{} // the peers to send those changes to directly
	denials   []denial               // each is followed by an update
	updates   map[peer.Name]struct{} // the peers to send our state to
	queries   map[peer.Name]struct{} // the peers to ask for their state
	requests  []request              // requests for ranges or single addresses
	asked     map[addr.Range]int     // the index in requests for each range
}

type denial struct {
	to   peer.Name
	want addr.Range
}

// A request asks for addresses in want. It goes to the first peer in to that it can be sent to.
type request struct {
	want  addr.Range
	to    []peer.Name
	claim bool // a claim waits for it, and fails if it cannot be sent
}

func (o *outbox) empty() bool {
	if o.broadcast || o.gossip || o.changes {
		return false
	}
	return len(o.grantees) == 0 && len(o.denials) == 0 && len(o.updates) == 0 && len(o.queries) == 0 && len(o.requests) == 0
}

func (o *outbox) update(to peer.Name) { o.updates = include(o.updates, to, maxUpdates) }

// grant tells a peer of the range that it has been given.
func (o *outbox) grant(to peer.Name) { o.grantees = include(o.grantees, to, maxUpdates) }

// sendWhole replaces the messages that have only the changes with messages that have our whole state.
func (o *outbox) sendWhole() {
	o.broadcast = o.broadcast || o.changes
	for _, p := range named(o.grantees) {
		o.update(p)
	}
	o.changes, o.changed, o.grantees = false, nil, nil
}

// queryAll asks several peers for their states.
func (o *outbox) queryAll(list []peer.Name) {
	for _, p := range list {
		o.queries = include(o.queries, p, maxQueries)
	}
}

// include adds p to a set, unless the set already has most elements.
func include(set map[peer.Name]struct{}, p peer.Name, most int) map[peer.Name]struct{} {
	if set == nil {
		set = make(map[peer.Name]struct{})
	}
	if len(set) < most {
		set[p] = struct{}{}
	}
	return set
}

func (o *outbox) deny(to peer.Name, want addr.Range) {
	if len(o.denials) < maxDenials {
		o.denials = append(o.denials, denial{to, want})
	}
	o.update(to)
}

// request adds r, unless the outbox already has a request for the same range.
func (o *outbox) request(r request) {
	if i, ok := o.asked[r.want]; ok {
		o.requests[i].claim = o.requests[i].claim || r.claim
		return
	}
	if len(o.requests) >= maxRequests {
		return
	}
	if o.asked == nil {
		o.asked = make(map[addr.Range]int)
	}
	o.asked[r.want] = len(o.requests)
	o.requests = append(o.requests, r)
}

// add appends the messages of a later outbox.
func (o *outbox) add(later outbox) {
	o.broadcast = o.broadcast || later.broadcast
	o.gossip = o.gossip || later.gossip
	o.changes = o.changes || later.changes
	o.changed = union(o.changed, later.changed)
	for _, p := range named(later.grantees) {
		o.grant(p)
	}
	for _, d := range later.denials {
		o.deny(d.to, d.want)
	}
	for _, p := range named(later.updates) {
		o.update(p)
	}
	o.queryAll(named(later.queries))
	for _, r := range later.requests {
		o.request(r)
	}
}

// named returns the peers in a set, sorted by name.
func named(set map[peer.Name]struct{}) []peer.Name { return slices.Sorted(maps.Keys(set)) }
