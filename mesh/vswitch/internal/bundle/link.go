package bundle

import (
	"cmp"
	"errors"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
)

// link holds the facts about a link. Events and timers change only these facts, and the link's state in
// the table follows from them.
type link struct {
	prober   overlay.ProbedLink   // nil if the link cannot be probed, or the peer lacks fast failover
	fallback overlay.FallbackLink // nil unless the link uses the connection itself

	established bool // it has worked at some time; a fallback link has worked since it became active
	failed      bool
	lossy       bool
	doubted     bool  // the fate of another link suggests that it is down, until it reports
	late        bool  // the answer to an urgent probe is overdue
	err         error // why the link is on hold or has failed
}

// These reasons stand in when a link reports none.
var (
	errOnHold = errors.New("on hold")
	errFailed = errors.New("failed")
)

// errReceiveOnly holds a kernel link for good; see Bundle.restrictTunnels.
var errReceiveOnly = errors.New("only receives, because this host has an uplink rate")

func (l *link) apply(e overlay.Event) {
	l.doubted = false
	switch {
	case e.Kind == overlay.Failed:
		l.failed, l.err = true, cmp.Or(e.Err, errFailed)
	case l.fallback != nil:
		l.established = e.Kind == overlay.Established || e.Kind == overlay.Healthy
	case e.Kind == overlay.Established:
		l.established = true
	case e.Kind == overlay.OnHold:
		l.err = cmp.Or(e.Err, errOnHold)
	case e.Kind == overlay.Healthy:
		l.err = nil
	}
}

// works reports whether the link delivers frames without the help of the connection.
func (l link) works() bool { return l.fallback == nil && l.state().Works() }

func (l link) state() paths.State {
	switch {
	case l.failed:
		return paths.Failed
	case l.doubted, l.err != nil && l.established && l.prober != nil: // it keeps probing
		return paths.Down
	case l.err != nil, l.fallback != nil && !l.established:
		return paths.Held
	case !l.established:
		return paths.Untested
	case l.late:
		return paths.Late
	}
	return paths.Up
}
