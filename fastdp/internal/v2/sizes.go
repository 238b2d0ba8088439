package v2

import "time"

const (
	// maxCredit is how many full probes a link can save up. They last for longer than a sweep, so a new
	// stream has them until its bytes show in the counters.
	maxCredit = 40
	// fullInterval is how often a tunnel gets a full probe if its traffic has not paid for one.
	fullInterval = time.Second
	// On a congested path, full probes are at least verifyQueues times the time in queues apart.
	verifyQueues = 8

	// streamFrames is how many frames in one sweep make the tunnel of a leaf busy. For fewer frames, one
	// probe for each frame is cheaper.
	streamFrames = 25

	// shortFrame fits through every IPv4 path, together with the outer headers of VXLAN and ESP.
	shortFrame = 480
)

// probeSizes decides which probes are full. A full probe is worth its bytes only if frames depend on the
// path MTU, so the frames in the tunnel pay for the full probes, byte for byte.
type probeSizes struct {
	proving  bool      // only the answer to a full probe counts
	credit   int       // in bytes
	sent     uint64    // the tunnel's counter when credit was last added
	lastFull time.Time // when the last full probe was sent
	long     bool      // a frame since lastFull may have been longer than shortFrame

	frames  uint64 // unicast frames since counted
	counted time.Time
}

// Carried records how many bytes of frames the tunnel has sent and received so far.
func (m *Machine) Carried(sent, received uint64) {
	s := &m.sizes
	s.credit = int(min(uint64(s.credit)+sent-s.sent, uint64(maxCredit*m.full)))
	s.long = s.long || sent-s.sent > shortFrame
	s.sent = sent

	m.live.Carried(sent + received)
}

// Used records that unicast frames have entered the tunnel, which makes it busy for the time span. If the link
// rests although it is in use, as the link of a leaf does, a few frames trigger only single probes.
func (m *Machine) Used(now time.Time, frames uint64, span time.Duration) {
	if frames == 0 {
		return
	}

	// The span is longer than a sweep, and the frames of two sweeps must not add up.
	s := &m.sizes
	if now.Sub(s.counted) > span/2 {
		s.frames, s.counted = 0, now
	}
	s.frames += frames

	if m.live.Rest() > 0 && s.frames < streamFrames {
		m.Sent()
	} else {
		m.Busy(now.Add(span))
	}
}

// sendProbes sends the probe that is due, and the shorter probes that show whether its length is the problem.
func (m *Machine) sendProbes(now time.Time) {
	if m.live.Unanswered() == 1 && !m.sizes.proving {
		m.sizes.proving = m.wantsFull(now)
	}

	// A path may be dead for days, and short probes are enough to notice its return.
	dead := m.fast && !m.live.Up() && !m.live.HeldDown() && !m.shortPass(now)
	if !m.sizes.proving || dead {
		m.send(now, MinProbe)
		return
	}

	m.send(now, m.full)
	m.sizes.lastFull = now
	m.sizes.long = false
	m.sizes.credit = max(0, m.sizes.credit-m.full)
	if m.live.Unanswered() <= 2 {
		return
	}

	m.send(now, MinProbe)
	if !m.live.Up() && m.shortPass(now) {
		if length := m.search.Tick(now, m.RTT, true); length != 0 {
			m.send(now, length)
		}
	}
}

// wantsFull reports whether the next probe of a working path has to verify the path MTU.
func (m *Machine) wantsFull(now time.Time) bool {
	if !m.fast || !m.Proven() {
		return true
	}
	if !m.sent && !m.IsBusy(now) {
		return false
	}

	// On the link of a leaf, a full probe would cost ten times as much as the ping or keepalive that caused it.
	trickles := m.live.Metered() && !m.IsBusy(now)
	if trickles && !m.sizes.long {
		return false
	}

	queue, pause := m.live.QueueDelay(), now.Sub(m.sizes.lastFull)
	if m.sizes.credit >= m.full {
		return pause >= verifyQueues*queue
	}
	return queue == 0 && m.live.Rest() == 0 && pause >= fullInterval
}

// handleShortAnswer processes the answer to a probe that was sent beside or instead of a full probe.
func (m *Machine) handleShortAnswer(now time.Time, size int) {
	if m.fast && !m.live.Up() && !m.shortPass(now) {
		m.live.Verify(now) // the path is back, so a full probe follows at once
	}

	m.lastShort = now
	m.search.Acknowledged(size)
}
