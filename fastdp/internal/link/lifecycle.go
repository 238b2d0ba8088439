package link

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

// Lifecycle is the state of a link and what its status shows. It collects the effects that its protocol asks for. It is not safe
// for concurrent use.
type Lifecycle struct {
	Remote   netip.AddrPort // other end of the tunnel, for errors
	ESP      bool           // the tunnel is encrypted
	Answered bool           // the remote has answered once
	Err      error          // why the link is not used; nil: it is, or nothing is known yet
	MTU      int            // largest inner IP packet that is known to pass; 0: unknown
	RTT      time.Duration

	state   State
	effects []Effect
}

// NewLifecycle returns the lifecycle of a link that is not confirmed.
func NewLifecycle() Lifecycle { return Lifecycle{state: Prepared} }

// State returns the current state.
func (l *Lifecycle) State() State { return l.state }

// Live reports whether the protocol runs: frames may be sent and received.
func (l *Lifecycle) Live() bool { return l.state.MaySend() }

// Apply changes the state. It returns false if the trigger has no effect in the current state. The protocol and the driver use
// the methods below where the mesh has to be told.
func (l *Lifecycle) Apply(t Trigger) bool {
	next := transitions[l.state][t]
	if next == 0 {
		return false
	}
	if l.state = next; next == Established && !l.Answered {
		l.state = Probing // it was on hold before the first answer
	}
	return true
}

// Establish notes the first answer of the remote. A link on hold stays on hold.
func (l *Lifecycle) Establish() {
	if l.Answered {
		return
	}
	l.Answered = true
	l.Apply(Answer)
	l.report(overlay.Established, nil)
}

// Hold has the mesh use other links. The reason of a link that is on hold already stays.
func (l *Lifecycle) Hold(why error) {
	if l.Apply(Lose) {
		l.Err = why
		l.report(overlay.OnHold, why)
	}
}

// Heal has the mesh use the link again.
func (l *Lifecycle) Heal() {
	if l.Apply(Recover) {
		l.Err = nil
		l.report(overlay.Healthy, nil)
	}
}

// Suspend stops the link until the tunnel is protected again.
func (l *Lifecycle) Suspend(why error) {
	held := l.state.isOnHold()
	if !l.Apply(Unsecure) {
		return
	}
	if l.Err = why; !held {
		l.report(overlay.OnHold, why)
	}
}

// Abandon ends the use of the link for the rest of the connection.
func (l *Lifecycle) Abandon(why error) {
	if l.Apply(Fail) {
		l.Err = why
		l.report(overlay.Failed, why)
	}
}

// IsOnHold reports whether the link may come back by itself.
func (l *Lifecycle) IsOnHold() bool { return l.state.isOnHold() }

// Silence returns an error that says what has not come from the remote, and for how long.
func (l *Lifecycle) Silence(what error, d time.Duration) error {
	if l.ESP {
		return fmt.Errorf("%w from %s (ESP) for %s", what, l.Remote.Addr(), d)
	}
	return fmt.Errorf("%w from %s (UDP) for %s", what, l.Remote, d)
}

func (l *Lifecycle) report(kind overlay.EventKind, err error) {
	l.Do(Effect{Kind: Report, Event: overlay.Event{Kind: kind, Err: err}})
}
