package mesh

import (
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// recentAge covers the time until a silent connection has been noticed and announced.
	recentAge = 2 * defaultFailureTimeout
	maxRecent = 256 // for each channel; anti-entropy repairs the loss of older broadcasts
	// maxLoopTime is how long a broadcast may take to come back through a routing loop of busy peers.
	maxLoopTime = 2 * time.Second
)

// recentBroadcasts holds the broadcasts that a channel has just sent or forwarded. If a connection turns
// out to be silent, they are stuck in it, and the peers behind it would have to wait for anti-entropy.
// It is safe for concurrent use.
type recentBroadcasts struct {
	mu   sync.Mutex
	list []recentBroadcast // oldest first
}

type recentBroadcast struct {
	at   time.Time
	src  peer.Name
	sum  uint32 // of the received message; 0 for a local broadcast
	data gossip.Data
	hops []peer.Name // the neighbours that it came from or was queued for

	via   peer.Name // the neighbour that delivered the last copy that was forwarded to all children
	viaAt time.Time
}

// unserved returns the children that lack the broadcast, and counts them as served.
func (b *recentBroadcast) unserved(children []peer.Name) []peer.Name {
	children = without(children, b.hops...)
	b.hops = append(b.hops, children...)
	return children
}

func without(list []peer.Name, names ...peer.Name) []peer.Name {
	return slices.DeleteFunc(slices.Clone(list), func(name peer.Name) bool { return slices.Contains(names, name) })
}

// add records a broadcast, and returns the children to which it is to be sent.
//
// Broadcasts have neither a hop limit nor a serial number, so they can circle while peers disagree about
// the topology. The peer where a broadcast has entered the loop receives it again from another neighbour, and
// stops it. A copy from the same neighbour is forwarded, because the application has probably repeated it.
func (r *recentBroadcasts) add(b recentBroadcast, children []peer.Name) []peer.Name {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire(b.at)
	i := slices.IndexFunc(r.list, func(old recentBroadcast) bool { return b.sum != 0 && old.sum == b.sum && old.src == b.src })
	if i < 0 {
		b.hops = []peer.Name{b.via}
		i, r.list = len(r.list), append(r.list, b)
	}
	known := &r.list[i]
	children = without(children, b.via)
	if unserved := known.unserved(children); known.via != b.via && b.at.Sub(known.viaAt) < maxLoopTime {
		return unserved
	}
	known.via, known.viaAt = b.via, b.at
	return children
}

// release frees the memory of a channel that has stopped broadcasting.
func (r *recentBroadcasts) release() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire(time.Now())
}

// expire drops the broadcasts that are too old or too many. The caller holds mu.
func (r *recentBroadcasts) expire(now time.Time) {
	for len(r.list) > maxRecent || len(r.list) > 0 && now.Sub(r.list[0].at) > recentAge {
		r.list[0], r.list = recentBroadcast{}, r.list[1:]
	}
}

// repeatBroadcasts sends the recent broadcasts to the neighbours that have since become children of this
// peer in their broadcast trees.
func (c *channel) repeatBroadcasts() {
	v, r := c.view.Load(), &c.recent
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire(time.Now())
	for i := range r.list {
		b := &r.list[i]
		c.push(v, b.unserved(v.graph.BroadcastHops(b.src)), b.src, b.data)
	}
}
