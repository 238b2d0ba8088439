package v2

import (
	"crypto/rand"
	"encoding/binary"
	"time"

	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/mesh/overlay"
)

// TagEchoes is the control message with which a peer announces that it supports echo frames. They are
// described in section 5 of docs/protocol/fastdp2.md.
const TagEchoes = 3

const (
	echoType = 0x88b5 // the EtherType for local experiments

	echoPeerAt  = overlay.HeaderLen // offsets
	echoTokenAt = echoPeerAt + len(overlay.MAC{})
	echoSentAt  = echoTokenAt + 8
)

// An Echo finds out whether the kernel of one peer forwards, by sending it frames to reflect. It has no
// socket, goroutine or clock, and is not safe for concurrent use.
type Echo struct {
	self, peer overlay.MAC // the echo addresses
	token      [8]byte     // keeps workloads from forging an answer
	started    time.Time
	live       liveness.Monitor
	answered   bool
}

// NewEcho returns an Echo that is due at once. It notices a failure as fast as a busy link does.
func NewEcho(self, peer overlay.MAC, now time.Time) *Echo {
	e := &Echo{self: self, peer: peer, started: now}
	_, _ = rand.Read(e.token[:]) // never fails
	e.live.Timers = fastTimers()
	e.live.Idle = e.live.Busy
	e.live.Start(now)
	return e
}

// Forwards reports whether the peer's kernel is answering.
func (e *Echo) Forwards() bool { return e.answered && e.live.Up() }

// Next returns when Tick has to be called.
func (e *Echo) Next() time.Time { return e.live.Next() }

// Tick returns the frame to send now, or nil. It may be called at any time.
func (e *Echo) Tick(now time.Time) []byte {
	if due, _ := e.live.Tick(now); !due {
		return nil
	}
	frame := make([]byte, MinProbe)
	copy(frame, e.self[:])
	copy(frame[len(e.self):], e.self[:])
	binary.BigEndian.PutUint16(frame[2*len(e.self):], echoType)
	copy(frame[echoPeerAt:], e.peer[:])
	copy(frame[echoTokenAt:], e.token[:])
	binary.BigEndian.PutUint64(frame[echoSentAt:], uint64(now.Sub(e.started)))
	return frame
}

// EchoedBy returns the echo address of the peer to which a frame was sent. ok is false if the frame is
// not an echo.
func EchoedBy(frame []byte) (peer overlay.MAC, ok bool) {
	if len(frame) != MinProbe || binary.BigEndian.Uint16(frame[2*len(peer):]) != echoType {
		return peer, false
	}
	return overlay.MAC(frame[echoPeerAt:]), true
}

// Frame handles a frame that has come back, and reports whether it is an answer. The frame is untrusted.
func (e *Echo) Frame(now time.Time, frame []byte) bool {
	if by, ok := EchoedBy(frame); !ok || by != e.peer || [8]byte(frame[echoTokenAt:]) != e.token {
		return false
	}
	rtt := now.Sub(e.started) - time.Duration(binary.BigEndian.Uint64(frame[echoSentAt:]))
	if rtt < 0 || rtt > maxAnswerAge {
		return false
	}
	e.answered = true
	e.live.Answered(now, rtt, false)
	return true
}

// Silent reports whether the peer's daemon has stopped answering probes of any length. That becomes true
// early in a burst, so echo frames can tell a frozen daemon from a failed path before the link goes on hold.
func (m *Machine) Silent(now time.Time) bool {
	return m.Answered && m.live.Unanswered() >= suspectAfter && !m.shortPass(now)
}
