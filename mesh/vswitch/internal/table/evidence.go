package table

import (
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// Detached reports whether the direct path of the session works, and no path over connections does.
func (t *Table) Detached() bool {
	routed := t.Routed != nil && t.Routed.State.Works()
	return !routed && t.verdictOn(paths.Session) == presence.Up
}

// Evidence summarizes the table of a peer for package presence.
func (s *Snapshot) Evidence(dst peer.Name) presence.Paths {
	t := s.Table(dst)
	e := presence.Paths{
		Link:    t.verdictOn(paths.Direct),
		Session: t.verdictOn(paths.Session),
	}

	// The table lists a link as untested while the routes avoid it, although the peer's daemon answers there.
	if c := s.connections[dst]; e.Link == presence.Pending && c != nil && !s.Failed(dst) {
		if c.Paths[c.Current].State.Works() {
			e.Link = presence.Up
		}
	}

	// While a peer restarts, frames wait instead of trying an untested path.
	if !t.Waiting {
		e.Mesh = verdict(t.Routed)
	}
	return e
}

// verdictOn returns the verdict on the best path of one kind.
func (t *Table) verdictOn(kind paths.Kind) presence.Verdict {
	best := paths.Best(t.Paths, paths.None, func(p *Path) bool { return p.Kind == kind })
	return verdict(t.at(best))
}

func verdict(p *Path) presence.Verdict {
	switch {
	case p == nil:
		return presence.NoPath
	case p.State.Works():
		return presence.Up
	case p.State == paths.Untested:
		return presence.Pending
	}
	return presence.Down
}
