package session

import (
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// A failure is the verdict of the mesh's failure detector on the peer of a session. It is zero while the
// peer is alive.
type failure struct {
	lost bool           // see table.Snapshot.Failed
	dead bool           // see table.Snapshot.Dead
	last *overlay.Event // the link's last event before the verdict
}

// verifyFailure probes the session's paths once for each new verdict, because an idle path would not notice
// a failure for a long time. It reports whether the link has refuted that the peer is dead.
func (l *link) verifyFailure(tables *table.Snapshot) (refuted bool) {
	remote := l.session.remote
	if !tables.Failed(remote) {
		l.failure = failure{}
		return false
	}

	dead, last := tables.Dead(remote), l.lastEvent.Load()
	if !l.failure.lost || dead != l.failure.dead {
		l.failure = failure{lost: true, dead: dead, last: last}
		l.tunnel.Probe()
		l.Probe()
	}
	return dead && last != l.failure.last && last.Kind == overlay.Healthy
}
