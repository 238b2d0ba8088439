package v2

import (
	"errors"
	"time"

	"github.com/overweave/overweave/fastdp/internal/link"
)

const (
	testInterval = time.Minute // between rounds
	testRetry    = 500 * time.Millisecond
	// testTries is the maximum number of frames in a round. It is enough for both segments to get
	// through on a path with 10% packet loss.
	testTries = 8
	// testWrong is the number of segments with bad checksums that fails a round. It corresponds to
	// two frames.
	testWrong = 4

	testParts = 2 // segments of a frame
)

var (
	errWrongChecksums = errors.New("tunnelled packets with checksum offload arrive with wrong checksums")
	errSegmentsLost   = errors.New("tunnelled packets with segmentation offload do not arrive")
)

// OffloadTest is the self-test that checks whether checksum and segmentation offloads work through
// the tunnel; see section 4 of docs/protocol/fastdp2.md. It runs in periodic rounds while the link
// is in use. The zero value is a stopped test.
type OffloadTest struct {
	lossy   bool // a probe went unanswered during this round, so missing segments prove nothing
	used    bool // the tunnel has carried frames since the last round
	running bool
	due     time.Time // when to send the next frame
	number  uint32    // sequence number of the last frame
	first   uint32    // number of the first frame of this round
	tries   int       // frames sent in this round
	right   [testParts]bool
	wrong   int

	done   bool  // at least one round has finished
	result error // of the last round; nil: offloads work

	// held is the test failure for which the link is on hold, or nil. Rounds continue during the
	// hold, and a successful round clears it.
	held error
}

// begin begins a round.
func (t *OffloadTest) begin(now time.Time) {
	t.lossy = false
	t.running, t.due = true, now
	t.first, t.tries, t.right, t.wrong = t.number+1, 0, [testParts]bool{}, 0
}

// stop ends the test until the next begin.
func (t *OffloadTest) stop() { t.running = false }

// end ends a round with a result. The next round follows after testInterval.
func (t *OffloadTest) end(now time.Time, err error) {
	t.begin(now.Add(testInterval))
	t.done, t.result = true, err
	t.used = false
}

// Skip ends a round without a result, because its frame could not be sent.
func (t *OffloadTest) Skip(now time.Time, err error) {
	if t.running {
		t.end(now, untested{err})
	}
}

// untested is the result of a round that was skipped.
type untested struct{ err error }

func (u untested) Error() string { return "not tested: " + u.err.Error() }
func (u untested) Unwrap() error { return u.err }

// Result returns the result of the last round. done is false until the first round has finished.
func (t *OffloadTest) Result() (err error, done bool) { return t.result, t.done }

// Tested reports whether the last round passed or failed, as opposed to being skipped.
func (t *OffloadTest) Tested() bool { return t.done && !errors.As(t.result, new(untested)) }

// Failed reports whether the last round failed.
func (t *OffloadTest) Failed() bool { return t.Tested() && t.result != nil }

// Repeat starts a new round if the last round failed or a round is in progress. Call it after
// changing the offload setting, which makes those results obsolete.
func (t *OffloadTest) Repeat(now time.Time) {
	if t.Failed() || t.tries > 0 {
		t.Restart(now)
	}
}

// Restart discards the last result and starts a new round, even on an idle link. Call it when the
// kernel may have begun to treat the tunnel's packets differently.
func (t *OffloadTest) Restart(now time.Time) {
	if t.running {
		t.done = false
		t.begin(now)
	}
}

// OffloadTest returns the self-test of the link.
func (m *Machine) OffloadTest() *OffloadTest { return &m.test }

// HoldForTest puts the link on hold because of a failed round, until a later round passes.
func (m *Machine) HoldForTest(result error) {
	m.test.result, m.test.held = result, result
	m.Hold(result)
}

// wantsTest reports whether the self-test may send frames. After a good result, the next round waits until
// the tunnel has carried frames.
func (m *Machine) wantsTest() bool {
	t := &m.test
	if !t.running || m.live.Rest() > heartbeat {
		return false
	}
	return !m.fast || !t.done || t.tries > 0 || t.held != nil || t.Failed() || t.used
}

// tickTest sends the next frame of the self-test if it is due.
func (m *Machine) tickTest(now time.Time) {
	t := &m.test
	if !m.wantsTest() || now.Before(t.due) {
		return
	}
	t.lossy = t.lossy || m.live.Silence(now) > 2*heartbeat // an overloaded peer delays verdicts too
	if t.tries >= testTries {
		if !t.lossy {
			m.conclude(now, errSegmentsLost)
			return
		}
		t.begin(now)
	}
	t.tries++
	t.number++
	t.due = now.Add(testRetry)
	p := Probe{ConnUID: m.connUID, Kind: KindTest, Number: t.number, Sent: now.Sub(m.started)}
	frame, segment := testFrame(p, m.MTU)
	m.Do(link.Effect{Kind: link.SendTest, Frame: frame, Segment: segment})
}

// handleVerdict processes the remote's verdict on the checksums of one segment.
func (m *Machine) handleVerdict(now time.Time, p Probe) {
	t := &m.test
	if !t.running || t.tries == 0 || p.Number < t.first || p.Number > t.number || p.Part < 1 || p.Part > testParts {
		return // does not belong to the current round
	}
	if p.Right {
		t.right[p.Part-1] = true
	} else {
		t.wrong++
	}
	switch {
	case t.wrong >= testWrong:
		m.conclude(now, errWrongChecksums)
	case t.right == [testParts]bool{true, true}:
		m.conclude(now, nil)
	}
}

func (m *Machine) conclude(now time.Time, err error) {
	if m.test.end(now, err); err == nil {
		m.test.held = nil
	}
	m.Do(link.Effect{Kind: link.ConcludeTest, Err: err})
}
