package simulation

import "time"

// This file has the times within which the product must react. The documentation states them for a LAN, so each
// limit also allows for a number of round trips.

func (s *simulation) roundTrips(n int) time.Duration { return time.Duration(2*n) * s.delay }

// lateness is the allowance for a number of consecutive TCP segments, in a round in which segments or
// routes are late.
func (s *simulation) lateness(segments int) time.Duration {
	if len(s.timeline.of(lateSegments|lateRoutes)) == 0 {
		return 0
	}
	return time.Duration(segments) * maxSegmentDelay
}

// transitLimit is how long an undisturbed frame may take, even via relays.
func (s *simulation) transitLimit() time.Duration { return s.roundTrips(2) }

// resumeLimit is how long a frame may still wait after a daemon has started again from an orderly stop.
func (s *simulation) resumeLimit() time.Duration {
	return 200*time.Millisecond + s.roundTrips(10) + s.lateness(6)
}

// recoveryLimit is how long frames may still be lost after a fault has been repaired.
func (s *simulation) recoveryLimit() time.Duration {
	return 2*time.Second + s.roundTrips(10) + s.lateness(6)
}

// failoverLimit is how long frames may be lost after their path has failed, if there is a detour. A fastdp2 link
// that does not know yet that it is busy needs 0.95 s, and a relay can need 0.5 s more.
func (s *simulation) failoverLimit() time.Duration {
	return 1500*time.Millisecond + s.roundTrips(10) + s.lateness(2)
}

// moveLimit is how long frames may be lost after a guest has started on another host. The switch waits 100 ms
// for its loop probe.
func (s *simulation) moveLimit() time.Duration { return 150*time.Millisecond + s.roundTrips(2) }

// takeoverLimit is how long hosts may keep using a gateway that has lost power, if it has a standby.
func (s *simulation) takeoverLimit() time.Duration {
	return time.Second + s.roundTrips(10) + s.lateness(4)
}

const (
	// standbyWait is how long a standby waits for a gateway whose daemon has stopped, unless its kernel forwards.
	standbyWait = 2 * time.Second
	// bypassWait is how long any host waits for such a gateway if no standby takes over.
	bypassWait = 3 * time.Second

	// redialLimit is the longest pause between the attempts to connect to a configured peer.
	redialLimit = 30 * time.Second

	// settleLimit is how long the cluster may need to return to its best paths after the last repair. A path that
	// has flapped is held down for up to 30 s.
	settleLimit = time.Minute
)
