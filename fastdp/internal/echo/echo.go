// Package echo tests whether the kernel of a peer forwards frames while the peer's daemon is away.
//
// A host's kernel reflects the echo frames of its neighbours without the help of its daemon. They are
// described in section 5 of docs/protocol/fastdp2.md.
package echo

import (
	"crypto/rand"
	"encoding/binary"
	"hash/fnv"
	"time"

	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// FrameLen is the length of an echo frame.
const FrameLen = 64

const (
	interval       = 200 * time.Millisecond // between frames, as on a busy link
	failedInterval = time.Second
	maxAnswerAge   = 10 * time.Second
)

const (
	etherType = 0x88b5 // the EtherType for local experiments

	peerAt  = overlay.HeaderLen // offsets
	tokenAt = peerAt + len(overlay.MAC{})
	sentAt  = tokenAt + 8
)

// prefix starts every echo address. It is locally administered and unicast.
var prefix = [3]byte{0x0e, 0x6f, 0x77}

// MAC returns the source and destination address of the echo frames that a peer sends. It is derived
// from the peer's name, so that a restarted daemon can tell which peer an adopted reflector belongs to.
func MAC(name peer.Name) overlay.MAC {
	h := fnv.New32a()
	h.Write(name.AppendBytes(nil))
	return overlay.MAC(append(prefix[:], h.Sum(nil)[1:]...))
}

// IsReserved reports whether an address is reserved for echo frames.
func IsReserved(m overlay.MAC) bool { return [3]byte(m[:]) == prefix }

// A Test finds out whether the kernel of one peer forwards, by sending it frames to reflect. It has no
// socket, goroutine or clock, and is not safe for concurrent use.
type Test struct {
	self, peer overlay.MAC // the echo addresses
	token      [8]byte     // keeps workloads from forging an answer
	started    time.Time
	live       liveness.Monitor
	answered   bool
}

// NewTest returns a Test that is due at once. It notices a failure as fast as a busy link does.
func NewTest(self, peer overlay.MAC, now time.Time) *Test {
	e := &Test{self: self, peer: peer, started: now}
	_, _ = rand.Read(e.token[:]) // never fails
	e.live.Timers = liveness.Fast(interval)
	e.live.Busy, e.live.Down = interval, failedInterval
	e.live.Start(now)
	return e
}

// Forwards reports whether the peer's kernel is answering.
func (e *Test) Forwards() bool { return e.answered && e.live.Up() }

// Failed reports whether a whole burst of frames has gone unanswered. Until the first verdict, both Forwards
// and Failed report false.
func (e *Test) Failed() bool { return !e.live.Up() }

// Next returns when Tick has to be called.
func (e *Test) Next() time.Time { return e.live.Next() }

// Tick returns the frame to send now, or nil. It may be called at any time.
func (e *Test) Tick(now time.Time) []byte {
	if due, _ := e.live.Tick(now); !due {
		return nil
	}
	frame := make([]byte, FrameLen)
	copy(frame, e.self[:])
	copy(frame[len(e.self):], e.self[:])
	binary.BigEndian.PutUint16(frame[2*len(e.self):], etherType)
	copy(frame[peerAt:], e.peer[:])
	copy(frame[tokenAt:], e.token[:])
	binary.BigEndian.PutUint64(frame[sentAt:], uint64(now.Sub(e.started)))
	return frame
}

// ReflectedBy returns the echo address of the peer to which a frame was sent. ok is false if the frame is
// not an echo.
func ReflectedBy(frame []byte) (peer overlay.MAC, ok bool) {
	if len(frame) != FrameLen || binary.BigEndian.Uint16(frame[2*len(peer):]) != etherType {
		return peer, false
	}
	return overlay.MAC(frame[peerAt:]), true
}

// Frame handles a frame that has come back, and reports whether it is an answer. The frame is untrusted.
func (e *Test) Frame(now time.Time, frame []byte) bool {
	if by, ok := ReflectedBy(frame); !ok || by != e.peer || [8]byte(frame[tokenAt:]) != e.token {
		return false
	}
	rtt := now.Sub(e.started) - time.Duration(binary.BigEndian.Uint64(frame[sentAt:]))
	if rtt < 0 || rtt > maxAnswerAge {
		return false
	}
	e.answered = true
	e.live.Answered(now, rtt, false)
	return true
}
