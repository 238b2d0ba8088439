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
)

// recentBroadcasts holds the broadcasts that a channel has just sent or received. If a connection turns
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
	hops []peer.Name // the neighbours that it came from, was queued for, or must not be repeated to
}

// A receivedBroadcast identifies a recentBroadcast, and the neighbour that sent it.
type receivedBroadcast struct {
	src, via peer.Name
	sum      uint32
}

// add records a broadcast, unless it is a repetition, which would otherwise be repeated in turn.
func (r *recentBroadcasts) add(b recentBroadcast) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire(b.at)
	for i := range r.list {
		if old := &r.list[i]; b.sum != 0 && old.sum == b.sum && old.src == b.src {
			old.hops = append(old.hops, without(b.hops, old.hops...)...)
			return
		}
	}
	r.list = append(r.list, b)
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

// repeatBroadcasts sends the recent broadcasts to this peer's children that lack them, because the trees
// or the subscribers have changed, or because the broadcasts were withheld.
func (c *channel) repeatBroadcasts() {
	v, r := c.view.Load(), &c.recent
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire(time.Now())
	for i := range r.list {
		b := &r.list[i]
		hops, _ := c.broadcastHops(v.graph, b.src)
		c.repeatTo(v, hops, b)
	}
}

// repeatEarly sends a broadcast that arrived before the tree of its source to the children that lack it.
func (c *channel) repeatEarly(early receivedBroadcast) {
	v, r := c.view.Load(), &c.recent
	r.mu.Lock()
	defer r.mu.Unlock()

	i := slices.IndexFunc(r.list, func(b recentBroadcast) bool { return b.src == early.src && b.sum == early.sum })
	if i < 0 {
		return
	}

	hops, _ := c.broadcastHops(v.graph, early.src)
	if hops, ok := c.loops.check(v.graph, hops, early.src, early.via); ok {
		c.repeatTo(v, hops, &r.list[i])
	}
}

// repeatTo sends a recent broadcast to those of hops that lack it. The caller holds the lock of c.recent.
func (c *channel) repeatTo(v *view, hops []peer.Name, b *recentBroadcast) {
	missed := without(hops, b.hops...)
	c.push(v, missed, b.src, b.data)
	b.hops = append(b.hops, missed...)
}
