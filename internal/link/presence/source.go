package presence

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// A Source tells a feature how present the peers are. A [Tracker] documents the methods.
type Source interface {
	Of(peer.Name) Presence
	Changed() <-chan struct{}
}

// SourceOf returns the Tracker in a configuration. If there is no Tracker, it returns an adapter for the
// configuration's public callbacks Suspect and Forwards, each of which may be nil.
func SourceOf(config carrying, self peer.Name, suspect, forwards func(peer.Name) bool) Source {
	if t := TrackerOf(config); t != nil {
		return t
	}
	return callbacks{self: self, suspect: suspect, forwards: forwards}
}

// pollInterval is how often the callbacks are asked, because they cannot announce a change. It adds to
// the time of a failover.
const pollInterval = 100 * time.Millisecond

// callbacks is the Source of a program that wires the engines itself. It knows only the states Present,
// Forwarding and Suspect, and does not date them.
type callbacks struct {
	self              peer.Name
	suspect, forwards func(peer.Name) bool
}

func (c callbacks) Of(name peer.Name) Presence {
	// When a daemon returns, both callbacks turn false. In the opposite order, the peer could seem dead.
	switch {
	case name == c.self:
	case c.forwards != nil && c.forwards(name):
		return Presence{State: Forwarding}
	case c.suspect != nil && c.suspect(name):
		return Presence{State: Suspect}
	}
	return Presence{State: Present}
}

func (c callbacks) Changed() <-chan struct{} {
	if c.suspect == nil && c.forwards == nil {
		return nil
	}

	due := make(chan struct{})
	time.AfterFunc(pollInterval, func() { close(due) })
	return due
}
