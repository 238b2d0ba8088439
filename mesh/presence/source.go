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

// SourceOf returns the Tracker in a configuration, or else the configuration's public callbacks.
func SourceOf(config carrying, fallback Callbacks) Source {
	if t := TrackerOf(config); t != nil {
		return t
	}
	return fallback
}

// pollInterval is how often the callbacks are asked, because they cannot announce a change. It adds to
// the time of a failover.
const pollInterval = 100 * time.Millisecond

// Callbacks is the Source of a program that wires the engines itself. It knows only the states Present,
// Forwarding and Suspect, and does not date them. With the zero value, all peers are Present.
type Callbacks struct {
	Self              peer.Name
	IsMember          func(peer.Name) bool // required with Forwards
	Suspect, Forwards func(peer.Name) bool // as in dns.Config and network.Config; each may be nil
}

// Of implements [Source].
func (c Callbacks) Of(name peer.Name) Presence {
	if name == c.Self {
		return Presence{State: Present}
	}

	// When a daemon returns, both callbacks turn false. In the opposite order, the peer could seem dead.
	forwards := c.Forwards != nil && c.Forwards(name)
	suspect := c.Suspect != nil && c.Suspect(name)

	switch {
	case forwards && (suspect || !c.IsMember(name)):
		return Presence{State: Forwarding, Echoes: true}
	case suspect:
		return Presence{State: Suspect}
	}
	return Presence{State: Present, Echoes: forwards}
}

// Changed implements [Source].
func (c Callbacks) Changed() <-chan struct{} {
	if c.Suspect == nil && c.Forwards == nil {
		return nil
	}

	due := make(chan struct{})
	time.AfterFunc(pollInterval, func() { close(due) })
	return due
}
