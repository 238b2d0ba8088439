package security

import "time"

const (
	// clockInterval is how often the daemon reads the clock. A gap of twice that length means that the host has slept.
	clockInterval = time.Minute
	// wakeUpTime is how long the mesh may take to notice which peers have gone during a sleep.
	wakeUpTime = 5 * time.Minute
)

// A sleepTracker detects from gaps in the wall clock when this host was suspended.
type sleepTracker struct {
	read  time.Time // the last reading of the clock
	began time.Time // when the last sleep began
	ended time.Time // when it ended
}

// observe reads the clock.
func (s *sleepTracker) observe() {
	now := time.Now().Round(0) // the monotonic clock stops during a sleep

	if !s.read.IsZero() && now.Sub(s.read) > 2*clockInterval {
		if !s.isWaking() { // otherwise the previous sleep goes on
			s.began = s.read
		}
		s.ended = now
	}
	s.read = now
}

func (s *sleepTracker) isWaking() bool { return s.read.Sub(s.ended) < wakeUpTime }

// lastSeen returns when a host that the mesh has listed until now was last known to be there. known is an earlier
// result, or the time at which the host has joined.
func (s *sleepTracker) lastSeen(known time.Time) time.Time {
	s.observe()

	switch {
	case !s.isWaking():
		return s.read
	case known.After(s.began):
		return known
	}
	return s.began
}
