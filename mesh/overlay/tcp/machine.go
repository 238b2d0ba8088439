package tcp

import "time"

const (
	// silenceLimit is how long a probe may go unanswered, apart from the round trip. It covers three
	// retransmissions in a row, which take 1.4 s on Linux. With probeInterval it adds up to the two
	// seconds within which other links notice a dead host.
	silenceLimit  = 1450 * time.Millisecond
	probeInterval = 500 * time.Millisecond
	// TCP repeats a probe by itself, so an idle link sends an unanswered probe again only in case the outbox was full.
	repeatInterval = 5 * time.Second

	// targetDelay is how long frames may make other messages wait, in the socket buffers and in the
	// queues of routers together.
	targetDelay = 50 * time.Millisecond

	// The bounds of the window, in bytes. minWindow takes targetDelay at 1.3 Mbit/s, and maxWindow at
	// 335 Mbit/s, which is about the rate at which the mesh reads a connection.
	minWindow     = 8 << 10
	initialWindow = 32 << 10
	maxWindow     = 2 << 20
)

// machine decides how much a link may send, and whether the peer is responding. It has no socket,
// goroutine or clock; times count from the creation of the link.
//
// Gossip cannot overtake frames that have been written to the socket, and TCP fills whatever buffers
// the path has. The machine therefore keeps a window of its own, which it sizes by the delay as FAST
// TCP does (Wei et al. 2006): the window grows while the round trip exceeds its minimum by less than
// targetDelay, and shrinks otherwise.
type machine struct {
	sent, probed, acked uint64 // offsets in the stream of records
	window              int
	rtt, baseRTT        time.Duration

	up        bool          // a probe was answered since activation, and the peer has not gone silent since
	lastProbe time.Duration // when the latest probe was sent
	waiting   bool          // nothing has arrived since the probe at asked
	asked     time.Duration
	activated time.Duration
	rest      time.Duration // see overlay.Params.IdleInterval
}

// activate forgets that the peer was responding, and makes a probe due.
func (m *machine) activate(now time.Duration) {
	m.up, m.waiting, m.activated, m.lastProbe = false, false, now, now-probeInterval
	m.rtt = 0
	m.window, m.baseRTT = initialWindow, 0
}

// room returns how many more bytes the window admits. It may be negative.
func (m *machine) room() int { return m.window - int(m.sent-m.acked) }

// wrote records that n bytes of records were sent, and reports whether a probe has to follow them.
// Four probes per window keep the acknowledgements coming before the window is used up.
func (m *machine) wrote(n int) (probe bool) {
	m.sent += uint64(n)
	return int(m.sent-m.probed) >= m.window/4 || m.room() <= 0
}

// probe returns the mark of a probe that is sent now.
func (m *machine) probe(now time.Duration) mark {
	if !m.waiting {
		m.waiting, m.asked = true, now
	}
	m.probed, m.lastProbe = m.sent, now
	return mark{m.sent, now}
}

// heard records a message from the peer. TCP delivers data only as long as acknowledgements get through
// in the other direction, so any message shows that the connection works.
func (m *machine) heard() { m.waiting = false }

// acknowledged handles a returned mark. It ignores marks that were never sent.
func (m *machine) acknowledged(now time.Duration, k mark) {
	if k.offset < m.acked || k.offset > m.sent || k.at < 0 || k.at > now {
		return
	}
	delivered, limited := float64(k.offset-m.acked), m.room() <= m.window/2
	m.acked, m.rtt = k.offset, max(now-k.at, time.Microsecond)
	m.up = m.up || k.at >= m.activated
	// At the smallest window the delay is not our doing. The path may have become longer.
	if m.baseRTT == 0 || m.rtt < m.baseRTT || m.window == minWindow {
		m.baseRTT = m.rtt
	}
	gain := min(1, float64(m.baseRTT+targetDelay)/float64(m.rtt)-1)
	if gain < 0 || limited { // a window that is not used has not been tested
		m.window = min(max(m.window+int(gain*delivered), minWindow), maxWindow)
	}
}

// interval returns the time between two periodic probes. The usual reason for this link to be active on
// many connections at once is a congested line, so it must not add to the queue.
func (m *machine) interval() time.Duration {
	switch {
	case m.waiting && m.acked == m.sent:
		return max(repeatInterval, 2*m.rtt)
	case m.resting():
		return m.rest
	}
	return max(probeInterval, 2*m.rtt)
}

// resting reports whether the next probe can wait, because the peer responds and no frames were sent.
func (m *machine) resting() bool {
	return m.rest > probeInterval && m.up && !m.waiting && m.sent == m.probed
}

// tick handles the timers. It reports whether a probe is due, and returns when to call it again.
func (m *machine) tick(now time.Duration) (probe bool, next time.Duration) {
	next = m.lastProbe + m.interval()
	probe = now >= next
	if probe {
		next = now + probeInterval
	}
	if !probe && m.waiting {
		next = min(next, now+probeInterval) // an answer shortens the interval
	}

	if deadline := m.asked + silenceLimit + 2*m.baseRTT; m.up && m.waiting {
		if m.up = now < deadline; m.up {
			next = min(next, deadline)
		}
	}
	return probe, next
}
