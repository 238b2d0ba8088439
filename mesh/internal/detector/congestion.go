package detector

import (
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/internal/transport"
)

const (
	// measurePause is how long a response makes further measurements unnecessary.
	measurePause = time.Second
	// firstPings is how many neighbours are tested when a response comes late. Some of them may have just failed.
	firstPings = 3

	// See sharedDelay.expected. A slow start of 60 peers takes the delay from 0.3 s to 3 s within one round trip.
	headroomFactor = 8
	maxHeadroom    = 2 * time.Second
)

// sharedDelay estimates by how much all messages of the local peer are delayed, because its line is congested
// or the whole mesh is overloaded. A late response counts as such a delay until any neighbour responds
// punctually. One slow neighbour, or a distant site behind a slow line, therefore does not delay the
// detection of other peers.
type sharedDelay struct {
	allLate atomic.Bool // no punctual response has followed the last late response
	since   time.Time   // when allLate last changed
	testAt  time.Time   // the earliest time for the next search for a punctual neighbour

	present decaying // while allLate is set
	past    decaying // of earlier periods; the queues of other connections may not have drained yet
}

func (s *sharedDelay) value(now time.Time) time.Duration {
	return max(s.present.value(now), s.past.value(now))
}

// expected returns the delay to allow for. Queues that have begun to fill grow much faster than they can be
// measured, as when all peers dial at once, so a short delay counts several times.
func (s *sharedDelay) expected(now time.Time) time.Duration {
	delay := s.value(now)
	return max(delay, min(headroomFactor*delay, maxHeadroom))
}

// late records a late response, and returns how many neighbours to ping in search of a punctual response.
func (s *sharedDelay) late(delay time.Duration, now time.Time) (pings int) {
	pings = 1
	if !s.allLate.Load() {
		if now.Sub(s.since) < measurePause {
			return 0
		}

		s.allLate.Store(true)
		s.since = now
		s.testAt = now
		pings = firstPings
	}

	if delay > s.present.value(now) {
		s.present = decaying{peak: delay, at: now.Add(lagHold)}
	}
	if now.Before(s.testAt) {
		return 0
	}

	s.testAt = now.Add(max(measurePause, delay))
	return pings
}

// punctual records a punctual response. All connections together cannot have been delayed for longer than
// it took to get this response.
func (s *sharedDelay) punctual(now time.Time) {
	if !s.allLate.Swap(false) {
		return
	}

	if delay := min(s.present.value(now), now.Sub(s.since)); delay > s.past.value(now) {
		s.past = decaying{peak: delay, at: now.Add(delay)}
	}
	s.present = decaying{}
	s.since = now
}

// WantsResponses reports whether NoteResponse has to be called for punctual responses too. It may be called
// from any goroutine.
func (d *Detector) WantsResponses() bool { return d.shared.allLate.Load() }

// NoteResponse tells the Detector how late the response to a ping was. delay is zero if it was punctual.
func (d *Detector) NoteResponse(delay time.Duration, now time.Time) {
	if delay == 0 {
		d.shared.punctual(now)
		d.wake(now)
		return
	}

	// Go runs timers ahead of waiting goroutines, so responses may be the only sign of saturation.
	d.lag.saturate(now, delay)

	d.pingFastest(d.shared.late(delay, now), now)
}

// noteOverdue notices congestion that has set in so suddenly that no ping has been answered yet. A neighbour
// that is heard long after a ping, or after its heartbeat was missed, is not dead but late.
func (d *Detector) noteOverdue(now time.Time) {
	var longest time.Duration
	for _, l := range d.links {
		s, heard := l.Sample(), l.Heard()
		if s.Pending() && now.Sub(heard) < measurePause {
			longest = max(longest, heard.Sub(s.Asked)-s.Base)
		}
		if l.overdue && !heard.Before(l.asked) {
			longest = max(longest, transport.MinCongestion)
		}
	}

	if longest >= transport.MinCongestion {
		d.pingFastest(d.shared.late(min(longest, maxHeadroom), now), now)
	}
}

// pingFastest pings up to n of the neighbours that are most likely to respond punctually.
func (d *Detector) pingFastest(n int, now time.Time) {
	for range n {
		var fastest *link
		var shortest time.Duration
		for _, l := range d.links {
			s := l.Sample()
			if s.Pending() || s.Congestion(now) > 0 {
				continue
			}
			if fastest == nil || s.RTT < shortest {
				fastest, shortest = l, s.RTT
			}
		}

		if fastest == nil {
			return
		}
		fastest.SendHeartbeat()
	}
}

// delay returns how late the neighbour's responses are expected to be.
func (d *Detector) delay(l *link, now time.Time) time.Duration {
	return max(l.Sample().Congestion(now), d.shared.expected(now))
}

// heartbeatGrace returns how much later than usual the neighbour's next heartbeat may arrive.
func (d *Detector) heartbeatGrace(l *link, now time.Time) time.Duration {
	return max(d.delay(l, now)/2, l.Congestion()) // a heartbeat travels only one way
}

// pingGrace returns how much longer than usual the neighbour may take to respond to a ping.
func (d *Detector) pingGrace(l *link, now time.Time) time.Duration {
	grace := max(responseFactor*d.delay(l, now), congestionFactor*l.Congestion())
	if l.watched {
		return grace
	}

	// A false accusation would add to a general overload, and this neighbour has other watchers.
	return max(grace, congestionFactor*d.shared.expected(now))
}

// refutationGrace returns how much longer than usual the refutation of a suspicion may take. It will probably
// come from the neighbour that has delivered the suspicion, so that connection is measured meanwhile.
func (d *Detector) refutationGrace(state *suspicion, now time.Time) time.Duration {
	// A peer that has really failed is accused by both of its watchers.
	factor := time.Duration(refutationFactor)
	if state.accusers < watchers {
		factor *= 2
	}

	l := d.links[state.messenger]
	if l == nil {
		d.watchLine(now)
		return factor * d.shared.expected(now)
	}

	s := l.Sample()
	unmeasured := s.At.Before(state.since.Add(-measurePause))
	outdated := s.Congestion(now) > 0 && now.Sub(s.At) >= measurePause
	if !s.Pending() && (unmeasured || outdated) {
		l.SendHeartbeat()
	}

	grace := factor * d.delay(l, now)
	if unmeasured {
		// The messenger may have failed too, so the wait for its response is limited.
		return max(grace, state.timeout)
	}
	return grace
}

// watchLine pings a neighbour now and then. An accuser would otherwise miss the load that its accusation causes.
func (d *Detector) watchLine(now time.Time) {
	if !now.Before(d.shared.testAt) {
		d.shared.testAt = now.Add(measurePause)
		d.pingFastest(1, now)
	}
}
