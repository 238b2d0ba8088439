package near

import "time"

// riseTime is how long a round trip must stay longer before the estimate follows. It outlasts a
// failover through a relay, and is shorter than the two minutes for which an idle session lives.
const riseTime = time.Minute

// An Estimate is the distance of one host, with hysteresis. The zero value is unmeasured.
//
// Jitter only adds delay, so the estimate follows a shorter round trip at once, and a longer round
// trip only if it lasts.
type Estimate struct {
	distance time.Duration

	risingSince time.Time     // when the current run of longer samples began, or zero
	risingMin   time.Duration // the shortest sample of that run
}

// Distance returns the estimated round trip, or zero before the first sample.
func (e *Estimate) Distance() time.Duration { return e.distance }

// Observe adds a positive sample.
func (e *Estimate) Observe(now time.Time, rtt time.Duration) {
	// Twice this tolerance is within Limit, so it cannot separate two hosts at the same distance.
	tolerance := 2*time.Millisecond + e.distance/10

	switch {
	case e.distance == 0, rtt < e.distance-tolerance:
		*e = Estimate{distance: rtt}
	case rtt <= e.distance+tolerance:
		e.risingSince = time.Time{}
	case e.risingSince.IsZero():
		e.risingSince = now
		e.risingMin = rtt
	case now.Sub(e.risingSince) < riseTime:
		e.risingMin = min(e.risingMin, rtt)
	default:
		*e = Estimate{distance: min(e.risingMin, rtt)}
	}
}
