package detour

import (
	"maps"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// A lossy route passes a comparison with passingShare of the rate on the relay. Its rate includes the
// frames that it loses, so a close result favours the relay.
const passingShare = 0.75

// A hold-down applies from heldShare of the rate that overloaded the relay. That is well below the share
// that passes a comparison, so that a steady transfer does not move back and forth.
const heldShare = 1.0 / (rateNoise * rateNoise)

// overloads has the relays that could not carry the traffic.
type overloads map[peer.Name]*overload

// An overload settles the choice for a time that doubles with each repetition. The relay is either held
// down, because it looks perfect as soon as the frames have left it, or kept in spite of its queue.
type overload struct {
	rate  float64 // in bytes per second
	kept  bool    // the alternative has proved worse
	delay backoff.Delay
	until time.Time
}

// add holds a relay down, and forgets old overloads.
func (all overloads) add(now time.Time, via peer.Name, rate float64) *overload {
	maps.DeleteFunc(all, func(_ peer.Name, o *overload) bool { return now.Sub(o.until) > maxHold })

	o := all[via]
	if o == nil {
		o = &overload{delay: backoff.Delay{Min: steadyTime, Max: maxHold}}
		all[via] = o
	}

	o.rate = rate
	o.kept = false
	if !now.Before(o.until) {
		o.until = now.Add(o.delay.Next())
	}
	return o
}

// holds reports whether a relay is held down for traffic of the given rate.
func (all overloads) holds(now time.Time, via peer.Name, rate float64) bool {
	o := all[via]
	return o != nil && now.Before(o.until) && !o.kept && rate >= o.rate*heldShare
}

// keeps reports whether a detour via a relay stays even if it is congested.
func (all overloads) keeps(now time.Time, via peer.Name) bool {
	o := all[via]
	return o != nil && now.Before(o.until) && o.kept
}

// A comparison follows the end of a congested detour. TCP fills the bottleneck of any route, so only the
// rate on the next route shows whether leaving was right.
type comparison struct {
	detour   table.Detour
	overload *overload
}

// isHeld reports whether a relay is excluded from trials.
func (c *chooser) isHeld(now time.Time, via peer.Name) bool {
	if c.comparison != nil && c.comparison.detour.Via == via {
		return true
	}
	return c.overloaded.holds(now, via, c.meter.rate())
}

// beginComparison holds the congested relay down. Of several such relays in a row, the fastest is compared.
func (c *chooser) beginComparison(now time.Time, rate float64) {
	o := c.overloaded.add(now, c.detour.Via, rate)
	if c.comparison == nil || rate > c.comparison.overload.rate {
		c.comparison = &comparison{detour: c.detour, overload: o}
	}
}

// continueComparison restores the detour if the route in use has proved worse. A trial could not do that,
// because it judges neither capacity nor congested routes.
func (c *chooser) continueComparison(now time.Time, s situation) {
	if !c.meter.spans(rateTicks) {
		return
	}

	left := c.comparison
	relay, works := find(s.relays, left.detour.Via)
	if !works {
		c.comparison = nil
		return
	}

	rate := c.meter.rate()
	if !throttles(s.current, rate, left.overload.rate) {
		// A much lower rate gets more time, because TCP drains the queue for a moment after each loss.
		if rate >= left.overload.rate*passingShare || c.meter.spans(meterTicks) {
			c.comparison = nil
		}
		return
	}

	// Another relay may be faster than both routes.
	if c.trial != nil {
		return
	}

	left.overload.kept = true
	c.detour = left.detour
	c.comparison = nil
	c.congestion = 0
	c.settle(now, c.complete(relay).recent())
}

// throttles reports whether a route is the reason why the traffic has fallen from an earlier rate. If the
// route has neither a queue nor loss, the transfer has simply ended.
func throttles(r route, rate, earlier float64) bool {
	if r.congested() {
		return rate < earlier
	}
	return !r.recent().isUnbeatable() && rate < earlier*passingShare
}
