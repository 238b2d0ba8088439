package transport

import "time"

const (
	// MinCongestion is the delay in queues from which a connection counts as congested. The shortest deadline
	// of the failure detector is three times as long by default.
	MinCongestion = 250 * time.Millisecond
	// maxCongestion bounds the deadlines that follow from a late response.
	maxCongestion = 4 * time.Second
	// maxBaseRTT covers a geostationary satellite. A connection that was opened under load has never seen its
	// path idle, so the rest of a longer round trip is put down to queues.
	maxBaseRTT = 700 * time.Millisecond
	// basePeriod is how long round trips must stay longer before that is put down to a longer path.
	basePeriod = time.Minute
	// sampleLife is how long a late response counts, beyond its own delay.
	sampleLife = 10 * time.Second
)

// A Sample is what the answered pings of a connection have shown. An unanswered ping shows nothing, because
// the neighbour may be dead.
type Sample struct {
	At    time.Time     // when the last response arrived
	RTT   time.Duration // of that response, including the time spent in queues and in a busy neighbour
	Base  time.Duration // the shortest recent round trip
	Asked time.Time     // when an outstanding ping was sent, or zero
}

// Pending reports whether a ping is outstanding.
func (s Sample) Pending() bool { return !s.Asked.IsZero() }

func (s Sample) late() bool { return s.RTT-s.Base >= MinCongestion }

// Congestion returns how late the last response was. It returns zero for a response that was punctual, or is
// too old to tell anything.
func (s Sample) Congestion(now time.Time) time.Duration {
	delay := min(s.RTT-s.Base, maxCongestion)
	if !s.late() || now.Sub(s.At) > sampleLife+delay {
		return 0
	}
	return delay
}

// baseRTT tracks the shortest round trip of the current period and of the previous period.
type baseRTT struct {
	current, previous time.Duration
	since             time.Time // the start of the current period; zero before the first response
}

// update records a round trip, and returns the new value for Sample.Base.
func (b *baseRTT) update(rtt time.Duration, now time.Time) time.Duration {
	switch {
	case b.since.IsZero():
		*b = baseRTT{current: rtt, previous: rtt, since: now}
	case now.Sub(b.since) >= basePeriod:
		*b = baseRTT{current: rtt, previous: b.current, since: now}
	default:
		b.current = min(b.current, rtt)
	}

	return min(b.current, b.previous, maxBaseRTT)
}
