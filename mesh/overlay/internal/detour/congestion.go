package detour

import (
	"maps"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// A detour ends once it has been a bottleneck for congestedTicks. A burst is over by then.
	congestedTicks = 6

	// From watchedRate, in bytes per second, the relay in use reports at every tick. Less traffic does not
	// even fill a line of 64 kbit/s.
	watchedRate = 6000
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
func (c *chooser) watchCongestion(s situation) (o orders) {
	if c.meter.rate() >= watchedRate || s.current.congested() {
		o.ask = []peer.Name{c.detour.Via}
	}

	// The count is not reset, because TCP drains the queue for a moment after each loss.
	if !c.isBottleneck(s) {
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

	return !c.origin.sharesQueue(c.complete(r), s.current)
}

// holdDowns has the relays that could not carry the traffic. Such a relay looks perfect as soon as the frames
// have left it, so it gets no trial for a time that doubles with each failure.
type holdDowns map[peer.Name]*holdDown

type holdDown struct {
	delay backoff.Delay
	until time.Time
}

// add holds a relay down, and forgets old failures.
func (h holdDowns) add(now time.Time, via peer.Name) {
	maps.DeleteFunc(h, func(_ peer.Name, d *holdDown) bool { return now.Sub(d.until) > maxHold })

	if h[via] == nil {
		h[via] = &holdDown{delay: backoff.Delay{Min: steadyTime, Max: maxHold}}
	}
	h[via].until = now.Add(h[via].delay.Next())
}

func (h holdDowns) has(now time.Time, via peer.Name) bool {
	return h[via] != nil && now.Before(h[via].until)
}
