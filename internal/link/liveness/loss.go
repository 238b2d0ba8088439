package liveness

import (
	"math/bits"
	"time"
)

const (
	// A path is lossy once lossyRounds of the last 32 rounds have lost their first probe, and until 32 rounds in
	// a row have not. With 30 % loss in each direction that takes 12 rounds. With 1 %, about one window
	// in 30,000 reaches the limit.
	lossyRounds = 6
	// After a loss, followUpRounds rounds follow each other quickly, so that a lossy path is recognized in
	// about a second. With 30 % loss in each direction, all of them succeed only once in 300 times.
	followUpRounds = 8
	// lossyInterval is the longest probe interval of a lossy path, so that its recovery is seen within 16 s.
	lossyInterval = 500 * time.Millisecond
)

// lossHistory records which rounds have lost a probe. A round lasts from a probe until the next answer, so an
// outage counts only once, however long it is.
type lossHistory struct {
	began  time.Time // of the current round
	rounds uint32    // one bit for each round
	lossy  bool
}

func (h *lossHistory) add(lost bool) {
	if h.rounds <<= 1; lost {
		h.rounds |= 1
	}
	h.lossy = bits.OnesCount32(h.rounds) >= lossyRounds || h.lossy && h.rounds != 0
}

// Lossy reports whether the path keeps losing probes. Late answers from a busy peer do not count.
func (m *Monitor) Lossy() bool { return m.loss.lossy }

// idleInterval returns the time between probes while the path works and carries no frames.
func (m *Monitor) idleInterval() time.Duration {
	if m.loss.lossy {
		return max(m.Busy, lossyInterval)
	}
	if bits.TrailingZeros32(m.loss.rounds) < followUpRounds && m.FollowUp > 0 {
		return m.FollowUp
	}
	return max(m.Idle, m.rest)
}
