package table

import (
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/internal/link/presence"
)

// Evidence summarizes the table for package presence.
func (t *Table) Evidence() presence.Paths {
	e := presence.Paths{
		Link:    t.verdictOn(paths.Direct),
		Session: t.verdictOn(paths.Session),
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
