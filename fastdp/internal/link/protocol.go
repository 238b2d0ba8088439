// Package link holds what the protocols of links share: the states of a link, the effects that a protocol asks its driver for,
// and heartbeat frames. Protocols are state machines without sockets, goroutines or clock.
package link

import (
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

// Standstill is how late a tick has to be to show that this host or this program stood still. What the remote sent meanwhile may
// still wait to be read, so that time does not count as its silence.
const Standstill = 250 * time.Millisecond

// Protocol is the protocol of one link. Inputs come with the time. It is not safe for concurrent use.
type Protocol interface {
	// Link returns the state of the link, with the effects that the protocol asks for.
	Link() *Lifecycle
	// Start starts the protocol, or continues it, once the tunnel is protected.
	Start(now time.Time)
	// Frame takes a frame without addresses that came through the tunnel. It may hold anything, and is borrowed.
	Frame(now time.Time, frame []byte)
	// Control takes a control message, except those about encryption.
	Control(now time.Time, tag byte, payload []byte)
	// Tick does what is due. It may be called at any time.
	Tick(now time.Time)
	// Next returns when the next tick is due; the zero time: never.
	Next() time.Time
}

// Effect is something that a protocol asks its driver to do.
type Effect struct {
	Kind    EffectKind
	Frame   []byte        // SendFrame, SendTest
	Segment int           // SendTest: payload of a segment, in bytes
	Tag     byte          // SendControl
	Payload []byte        // SendControl, ControlProtection
	Unsent  func()        // SendControl: called if the message could not be sent
	Event   overlay.Event // Report
	Err     error         // ConcludeTest: nil if offloads work; Unprotect: the failure
	Lossy   bool          // ReportLoss
	Again   bool          // Protect: an earlier protection has failed
}

// EffectKind tells effects apart.
type EffectKind uint8

const (
	SendFrame         EffectKind = iota + 1 // a frame through the tunnel
	SendControl                             // a message through the control connection
	Report                                  // an event to the mesh
	ReportLoss                              // tell the mesh whether the tunnel is lossy
	SendTest                                // a GSO frame with a partial checksum through the tunnel
	ConcludeTest                            // a self-test of offloads has ended
	Protect                                 // set up the protection of the tunnel
	ControlProtection                       // pass a control message to the protection
	Unprotect                               // close a protection that has failed
	VerifyProtection                        // probes have passed in both directions since the last effect of this kind
)

// Do adds an effect.
func (l *Lifecycle) Do(e Effect) { l.effects = append(l.effects, e) }

// Effects returns the effects since the last call. It reuses buf for the next ones.
func (l *Lifecycle) Effects(buf []Effect) []Effect {
	taken := l.effects
	l.effects = buf[:0]
	return taken
}
