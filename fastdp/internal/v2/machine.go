// Package v2 implements the link protocol of the "fastdp2" overlay, which Overweave peers use with
// each other. See sections 2 to 4 of docs/protocol/fastdp2.md.
package v2

import (
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/internal/link/pathmtu"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	heartbeat = 500 * time.Millisecond // between probes of an idle link

	// maxAnswerAge is the longest accepted round-trip time. Later answers are ignored.
	maxAnswerAge = 10 * time.Second

	// shortWindow is how long an answered short probe counts as evidence that the path works and
	// only its MTU is too small.
	shortWindow = 2500 * time.Millisecond

	// verifyInterval is the minimum time between two readings of the ESP counters.
	verifyInterval = 2 * time.Second

	// tagSuspect is the control message that asks the peer to probe the tunnel. It follows suspectAfter
	// unanswered probes, which ordinary packet loss rarely causes.
	tagSuspect   = 2
	suspectAfter = 3

	answersPerSecond     = 16
	fastAnswersPerSecond = 64 // a burst has 20 full and 20 short probes a second
)

// slowTimers apply to peers without fast failover, and to all peers until the first answer, because the
// other end may still be setting up its tunnel. They put a link on hold after 2.5 s of silence.
var slowTimers = liveness.Timers{
	Idle: heartbeat, Busy: heartbeat, Retry: 250 * time.Millisecond, Burst: 8, Down: time.Second, HoldDown: heartbeat,
}

// fastTimers returns the timers for peers with fast failover. Each probe costs a netlink request and
// an upcall at both ends, so busy links are probed a little less often than in user space.
func fastTimers() liveness.Timers {
	t := liveness.Fast(heartbeat)
	t.Busy, t.Down = 200*time.Millisecond, slowTimers.Down
	return t
}

// TagEchoes is the control message with which a peer announces that it supports echo frames.
const TagEchoes = 3

var errNoAnswer = errors.New("no answer")

// ErrHeldDown is the reason given for a link that answers probes again, but stays on hold until it
// has been stable for long enough.
var ErrHeldDown = errors.New("held down after a recent failure")

// Machine implements [link.Protocol]. While the path opens or carries frames, it sends "full" probes,
// which are as long as the largest frame on the overlay, so an answer also proves that the path MTU is
// sufficient. When full probes go unanswered, it adds shorter probes to tell a small MTU from a dead path.
type Machine struct {
	link.Lifecycle
	// Alternative is true if another path to the peer exists. The caller keeps it up to date.
	Alternative bool

	connUID uint64
	full    int  // length of a full probe
	fast    bool // both peers support fast failover
	answers ratelimit.Limiter

	live      liveness.Monitor // while sizes.proving is set, it is fed by full probes only
	sizes     probeSizes
	busyUntil time.Time     // flows are assumed to use the tunnel until then
	sent      bool          // single frames have entered the tunnel since the last probe
	flooded   bool          // likewise for flooded frames
	started   time.Time     // epoch of the timestamps in probes
	number    uint32        // sequence number of the last probe
	answered  uint32        // highest sequence number of an answered full probe
	doubted   uint32        // value of number at the last call of Doubt
	verified  uint32        // value of number when the protection was last verified
	verifyAt  time.Time     // earliest time of the next verification
	lastShort time.Time     // when a shorter probe was last answered
	silence   time.Duration // length of the silence that put the link on hold
	search    pathmtu.Search
	test      OffloadTest
}

var _ link.Protocol = (*Machine)(nil)

// New returns the protocol of a link for IP packets of up to mtu bytes. fast tells whether both peers
// support fast failover.
func New(connUID uint64, mtu int, fast bool) *Machine {
	rate := answersPerSecond
	if fast {
		rate = fastAnswersPerSecond
	}
	full := min(mtu+overlay.HeaderLen, maxProbe)

	return &Machine{
		Lifecycle: link.NewLifecycle(), Alternative: true, connUID: connUID, full: full, fast: fast,
		sizes:   probeSizes{credit: maxCredit * full},
		answers: ratelimit.Limiter{Interval: time.Second / time.Duration(rate), Burst: rate},
		search:  pathmtu.Search{Rules: pathmtu.Rules{Probes: 3, Step: 1}},
	}
}

// Link implements [link.Protocol].
func (m *Machine) Link() *link.Lifecycle { return &m.Lifecycle }

// Start implements [link.Protocol].
func (m *Machine) Start(now time.Time) {
	m.started, m.live.Timers = now, slowTimers
	m.verified, m.verifyAt = m.number, now
	m.sizes.proving = true
	m.live.Start(now)
	m.test.stop()
	m.Tick(now)
}

// Busy records that flows send frames into the tunnel, and will presumably do so until the given time.
func (m *Machine) Busy(until time.Time) { m.busyUntil = until }

// Sent records that isolated frames, rather than a stream, have entered the tunnel. They trigger a
// single probe.
func (m *Machine) Sent() { m.sent = true }

// Flooded is like Sent for flooded frames, which enter all tunnels of the host at once.
func (m *Machine) Flooded() { m.flooded = true }

// OwesProbe reports whether Sent or Flooded was called after the last probe.
func (m *Machine) OwesProbe() bool { return m.sent || m.flooded }

// Doubt makes Proven return false until a new probe is answered.
func (m *Machine) Doubt() { m.doubted = m.number }

// Proven reports whether a full probe sent after the last call of Doubt has been answered.
func (m *Machine) Proven() bool { return m.answered > m.doubted }

// Rest slows the probes of an idle link to the given interval and postpones further self-tests. An
// interval of zero restores the normal rate. A self-test round needs the normal heartbeat, so a
// round in progress finishes first. Rest reports whether the link is now resting.
func (m *Machine) Rest(now time.Time, interval time.Duration) bool {
	if m.test.running && (!m.test.done || m.test.tries > 0) {
		interval = min(interval, heartbeat)
	}
	m.live.SetRest(now, interval)
	return interval > 0
}

// IsBusy reports whether the time that was passed to Busy is still ahead.
func (m *Machine) IsBusy(now time.Time) bool { return now.Before(m.busyUntil) }

// Verify sends a probe at once. Its answer is reported as Healthy, unless the link has to stay on hold.
func (m *Machine) Verify(now time.Time) { m.live.Verify(now) }

// Quality returns what the probes have measured.
func (m *Machine) Quality() overlay.Quality { return m.live.Quality() }

// Survey probes quickly until the given time.
func (m *Machine) Survey(now, until time.Time) {
	if m.fast && m.Answered {
		m.live.Survey(now, until)
	}
}

// Tick implements [link.Protocol].
func (m *Machine) Tick(now time.Time) {
	if !m.Live() {
		return
	}
	if m.sent || m.IsBusy(now) {
		m.live.Sending(now)
		m.test.used = true
	} else if m.flooded {
		m.live.Flooding(now)
		m.test.used = true
	}
	probe, failed := m.live.Tick(now)
	if failed {
		m.sizes.proving = true
		m.silence = m.live.Silence(now).Round(100 * time.Millisecond)
		m.search.Start(MinProbe, m.full-1, 1)
	}
	if probe && !m.live.Up() && !m.live.HeldDown() {
		m.lose(now)
	}
	m.tickTest(now)
	if !probe {
		return
	}
	m.sendProbes(now)
	m.sent, m.flooded = false, false
	if m.fast && m.Answered && m.live.Up() && m.live.Unanswered() == suspectAfter+1 && m.IsBusy(now) {
		// If the peer's end is idle, it would notice the failure only after losing its first replies.
		m.Do(link.Effect{Kind: link.SendControl, Tag: tagSuspect, Unsent: func() {}})
	}
	m.test.lossy = m.test.lossy || m.live.Unanswered() > 1
}

// shortPass reports whether short probes are answered now.
func (m *Machine) shortPass(now time.Time) bool {
	return !m.lastShort.IsZero() && now.Sub(m.lastShort) < min(shortWindow, m.live.Silence(now))
}

// Silent reports whether the peer's daemon has stopped answering probes of any length. That becomes true
// early in a burst, so echo frames can tell a frozen daemon from a failed path before the link goes on hold.
func (m *Machine) Silent(now time.Time) bool {
	return m.Answered && m.live.Unanswered() >= suspectAfter && !m.shortPass(now)
}

func (m *Machine) send(now time.Time, length int) {
	m.number++
	p := Probe{ConnUID: m.connUID, Kind: KindProbe, Number: m.number, Sent: now.Sub(m.started)}
	m.Do(link.Effect{Kind: link.SendFrame, Frame: p.AppendTo(nil, length)})
}

// lose puts the link on hold because full probes are not answered. If the link is already on hold,
// lose updates the reason.
func (m *Machine) lose(now time.Time) {
	reason := m.Silence(errNoAnswer, m.silence)
	switch {
	case m.shortPass(now) && m.search.Running():
		reason = fmt.Errorf("the path does not carry packets of %d bytes", m.full-overlay.HeaderLen)
	case m.shortPass(now):
		reason = fmt.Errorf("the path carries packets of up to %d bytes, and %d are needed", m.search.Low-overlay.HeaderLen, m.full-overlay.HeaderLen)
	}
	m.Hold(reason)
	m.Err = reason
	m.test.stop()
}

// Next implements [link.Protocol].
func (m *Machine) Next() time.Time {
	if !m.Live() {
		return time.Time{}
	}
	next := m.live.Next()
	if m.wantsTest() && m.test.due.Before(next) {
		next = m.test.due
	}
	return next
}

// Frame implements [link.Protocol].
func (m *Machine) Frame(now time.Time, frame []byte) {
	p, ok := ParseProbe(frame)
	if !ok {
		p, ok = ParseTest(frame)
	}
	if !m.Live() || !ok || p.ConnUID != m.connUID {
		return
	}
	switch p.Kind {
	case KindAnswer:
		m.handleAnswer(now, p)
	case KindVerdict:
		m.handleVerdict(now, p)
	case KindProbe:
		// On a path with a small MTU, the short probes of two ends would keep triggering each other.
		if m.fast && (len(frame) >= m.full || !m.shortPass(now)) {
			m.live.Probed(now)
		}
		p.Kind = KindAnswer
		m.answer(now, p, frame)
	case KindTest:
		p.Kind, p.Right = KindVerdict, IsIntact(frame)
		m.answer(now, p, frame)
	}
}

// answer replies to a probe or a test segment. Replies are rate-limited, so that a flood of probes
// does not cause a flood of answers.
func (m *Machine) answer(now time.Time, p Probe, frame []byte) {
	if m.answers.Allow(now) {
		p.Size = uint16(len(frame))
		m.Do(link.Effect{Kind: link.SendFrame, Frame: p.AppendTo(nil, MinProbe)})
	}
}

// handleAnswer processes the answer to a probe.
func (m *Machine) handleAnswer(now time.Time, p Probe) {
	rtt := now.Sub(m.started) - p.Sent
	if rtt < 0 || rtt > maxAnswerAge || p.Number > m.number {
		return // too old, or we never sent that probe
	}
	m.RTT = rtt
	full := int(p.Size) >= m.full
	if !full && m.sizes.proving {
		m.handleShortAnswer(now, int(p.Size))
		return
	}

	if full {
		m.MTU, m.answered = m.full-overlay.HeaderLen, max(m.answered, p.Number)
	}
	if m.fast {
		m.live.Timers = fastTimers()
	}
	if m.ESP && p.Number > m.verified && !now.Before(m.verifyAt) {
		m.verified, m.verifyAt = m.number, now.Add(verifyInterval)
		m.Do(link.Effect{Kind: link.VerifyProtection})
	}
	if !m.Answered {
		m.test.begin(now)
	}
	m.Establish()
	wasLossy := m.live.Lossy()
	proven := m.live.Answered(now, rtt, m.Alternative)
	m.sizes.proving = !m.live.Up()
	if m.live.Lossy() != wasLossy {
		m.Do(link.Effect{Kind: link.ReportLoss, Lossy: !wasLossy})
	}
	switch {
	case !m.live.Up():
		m.Err = ErrHeldDown
	case m.IsOnHold():
		m.tryRecovery(now)
	case proven:
		m.Do(link.Effect{Kind: link.Report, Event: overlay.Event{Kind: overlay.Healthy}})
	}
}

// tryRecovery ends the hold of a link whose path works again, unless the link is also held for a
// failed offload self-test.
func (m *Machine) tryRecovery(now time.Time) {
	if !m.test.running {
		m.test.begin(now)
	}
	if m.Err = m.test.held; m.Err == nil {
		m.Heal()
	}
}

// Control implements [link.Protocol].
func (m *Machine) Control(_ time.Time, tag byte, _ []byte) {
	if tag == tagSuspect {
		m.Sent()
	}
}
