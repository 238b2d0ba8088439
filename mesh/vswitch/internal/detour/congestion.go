package detour

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// A detour ends once it has been a bottleneck for congestedTicks. A burst is over by then.
	congestedTicks = 6

	// From watchedRate, in bytes per second, the relay in use reports at every tick. Less traffic does not
	// even fill a line of 64 kbit/s.
	watchedRate = 6000
	// lightRate is 128 kbit/s. A delay under less traffic is more likely due to a busy CPU than to a slow line.
	lightRate = 16e3
)

// An origin is the route that frames have left for a detour, and to which they return when the detour ends.
type origin struct {
	via peer.Name // zero for the direct path
	// base is the round trip at the move. Later values are no use, because an idle link soon mistakes a
	// standing queue for a longer path.
	base time.Duration
}

// sharesQueue reports whether the origin, whose current state is r, waits in the same queue as the detour.
// The bottleneck is then the uplink of one of the two hosts, which no route avoids.
func (o origin) sharesQueue(r, detour route) bool {
	queue := max(r.recent().smoothed-o.base, r.first.Queue)
	return queue >= detour.queue()/2
}

// watchCongestion counts the ticks at which the detour holds the traffic back.
func (c *chooser) watchCongestion(now time.Time, s situation) (o orders) {
	if c.meter.rate() >= watchedRate || s.current.congested() {
		o.ask = []peer.Name{c.detour.Via}
	}

	// The count is not reset, because TCP drains the queue for a moment after each loss.
	if c.overloaded.keeps(now, c.detour.Via) || !c.isBottleneck(s) {
		c.congestion = max(0, c.congestion-1)
		return o
	}

	// The idle origin may not have noticed a shared queue yet, nor the detour the end of a burst.
	c.congestion++
	return orders{survey: []peer.Name{c.origin.via, c.detour.Via}}
}

// isBottleneck reports whether the detour is congested, and the origin would avoid its queue.
func (c *chooser) isBottleneck(s situation) bool {
	r, works := s.direct, s.direct.first.Base > 0
	if c.origin.via != 0 {
		r, works = find(s.relays, c.origin.via)
	}
	if !works || !s.current.congested() {
		return false
	}

	r = c.complete(r)
	if c.meter.rate() < lightRate && r.recent().loss >= heavyLoss {
		return false
	}
	return !c.origin.sharesQueue(r, s.current)
}
