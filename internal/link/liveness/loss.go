package liveness

import (
	"cmp"
	"math/bits"
	"time"
)

const (
	// A path is lossy once lossyProbes of the last 32 probes were lost, and until 32 probes in a row are not.
	// With 30 % loss in each direction that takes 14 probes. With 1 %, about one window in 30,000 reaches
	// the limit.
	lossyProbes = 6
	// With 2 % loss, both happen by chance every few minutes. A path that is lossy again within relapseWindow
	// therefore stays lossy until recentProbes in a row are answered.
	relapseWindow = time.Hour
	// At most maxLostInRow consecutive losses count, so that an outage does not make a path lossy.
	maxLostInRow = 2
	// The losses must go on for minLossTime, because a shorter burst ends before the routes could change.
	minLossTime = 400 * time.Millisecond
	// After a loss, followUpProbes probes follow each other quickly, so that a lossy path is recognized
	// within a second. With 30 % loss in each direction, all of them succeed only once in 300 times.
	followUpProbes = 8
	// lossyInterval is the longest probe interval of a lossy path, so that its recovery is seen within 16 s.
	lossyInterval = 500 * time.Millisecond
	// A path that rests for longer than maxAttentiveRest is dormant or metered, and gets no further probes
	// because of losses.
	maxAttentiveRest = 20 * time.Second

	// The heartbeat is at least queueFactor times the time that probes wait in queues. The 62 links of a
	// host with kernel tunnels in a full mesh then keep about half a second of queue at 64 kbit/s.
	queueFactor = 4
)

// lossHistory records which probes were lost.
type lossHistory struct {
	began  time.Time // when the first probe after the last answer was sent
	clean  time.Time // the last value of began at which no probe had been lost
	probes uint32    // one bit for each probe, set if it was lost
	lossy  bool

	answered int       // probes since the last loss
	cleared  time.Time // when the path last ceased to be lossy
	relapsed bool      // it has become lossy again within relapseWindow
}

// add records an answer, and the number of probes that were lost before it.
func (h *lossHistory) add(lost int) {
	if h.probes == 0 {
		h.clean = h.began
	}
	for range min(lost, maxLostInRow) {
		h.probes = h.probes<<1 | 1
	}
	h.probes <<= 1

	if lost > 0 {
		h.answered = 0
	}
	h.answered++

	lasting := lost > 0 && h.began.Sub(h.clean) > minLossTime
	switch {
	case !h.lossy && lasting && bits.OnesCount32(h.probes) >= lossyProbes:
		h.lossy = true
		h.relapsed = !h.cleared.IsZero() && h.began.Sub(h.cleared) < relapseWindow
	case h.lossy && h.probes == 0 && (!h.relapsed || h.answered >= recentProbes):
		h.lossy, h.cleared = false, h.began
	}
}

// Lossy reports whether the path keeps losing probes. Late answers from a busy peer do not count.
func (m *Monitor) Lossy() bool { return m.loss.lossy }

// Metered reports whether the path rests for as long as only the path of a leaf or a dormant path does.
func (m *Monitor) Metered() bool { return m.rest > maxAttentiveRest }

// idleInterval returns the time between probes while the path works and carries no frames.
func (m *Monitor) idleInterval(now time.Time) time.Duration {
	interval := m.heartbeat()
	switch {
	case now.Before(m.surveyUntil):
		interval = m.Retry
	case m.Metered(): // the path keeps its slow heartbeat, whatever it loses
	case m.loss.lossy:
		interval = max(m.Busy, lossyInterval)
	case bits.TrailingZeros32(m.loss.probes) <= followUpProbes && m.FollowUp > 0:
		interval = m.FollowUp
	}
	return max(interval, m.QueueDelay())
}

// heartbeat returns the time between probes on an idle path that loses none.
func (m *Monitor) heartbeat() time.Duration {
	return max(cmp.Or(m.shortIdle, m.Idle), m.rest, queueFactor*m.QueueDelay())
}
