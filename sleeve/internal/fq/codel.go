package fq

import (
	"math"
	"time"
)

// The defaults of RFC 8289. They keep a TCP stream at full speed on paths of up to about 100 ms.
const (
	target   = 5 * time.Millisecond
	interval = 100 * time.Millisecond
)

// codel decides when a flow is told to slow down (RFC 8289). Once its frames have waited longer
// than target for a whole interval, the flow gets congestion signals at a rising rate.
type codel struct {
	deadline  time.Time // when the delay will have been above target for an interval; zero while it is below
	nextAt    time.Time // of the next signal
	count     int       // sets the rate of signals
	lastCount int       // count when signalling last began
	active    bool
}

// signal reports whether a frame that leaves the queue must be marked or dropped. last is true if
// the flow has no further frames, in which case it has no standing queue.
func (c *codel) signal(t *tuning, now time.Time, waited time.Duration, last bool) bool {
	switch {
	case waited < t.target || last:
		c.deadline, c.active = time.Time{}, false
		return false
	case c.deadline.IsZero():
		c.deadline = now.Add(t.interval)
		return false
	case now.Before(c.deadline), c.active && now.Before(c.nextAt):
		return false
	case c.active:
		c.count++
	default:
		// If the flow had a standing queue recently, resume at the signal rate that drained it.
		added := c.count - c.lastCount
		c.count = 1
		if added > 1 && now.Sub(c.nextAt) < 16*t.interval {
			c.count = added
		}
		c.active, c.lastCount, c.nextAt = true, c.count, now
	}
	c.nextAt = c.nextAt.Add(time.Duration(float64(t.interval) / math.Sqrt(float64(c.count))))
	return true
}
