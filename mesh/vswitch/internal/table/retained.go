package table

import (
	"cmp"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/peer"
)

// A retained tunnel costs more than a path that is there to stay, and less than an interim path.
const (
	costLasting paths.Cost = iota
	costRetained
	costInterim
)

// Route summarizes the best path to a peer.
func (s *Snapshot) Route(dst peer.Name) retained.Route {
	best := s.Table(dst).Best
	if best == nil {
		return retained.Route{}
	}

	setsUp := s.SetsUpDatapath(dst) || s.SetsUpDatapath(cmp.Or(best.Via, dst))
	return retained.Route{Works: best.State.Works(), Via: best.Via, SetsUpTunnel: setsUp}
}

// ChooseRetained compares a retained tunnel with the best path to its peer.
func (s *Snapshot) ChooseRetained(dst peer.Name, e retained.Entry) retained.Use {
	t := s.Table(dst)
	switch {
	case t.Waiting && (e.Relayed || e.State == paths.Down): // waiting for the restart is safer than a guess
		return retained.Stay
	case t.Best == nil || !t.Best.State.Works():
		return retained.Only
	case !t.Relayed() && t.Best.Handle.InKernel():
		return retained.Never
	case e.Frozen && t.Relayed(): // a direct link that answers would prove that the daemon runs
		return retained.Only
	}

	best := Path{Kind: paths.Direct, State: paths.Up, Cost: costLasting}
	if s.isInterim(dst, t, e) {
		best.Cost = costInterim
	}
	tunnel := Path{Kind: paths.Retained, State: e.State, Cost: costRetained}

	both := []Path{best, tunnel}
	winner := both[paths.Choose(both, paths.None).Best]
	switch {
	case winner.Kind != paths.Retained:
		return retained.Standby
	case e.Blind && !e.Relayed:
		return retained.Both
	}
	return retained.Stay
}

// isInterim reports whether the best path, which works, is a poor replacement for a retained tunnel.
func (s *Snapshot) isInterim(dst peer.Name, t *Table, e retained.Entry) bool {
	switch {
	case e.Relayed: // one relay is as good as another
		return e.Via != 0 && t.Best.Via == e.Via && s.SetsUpDatapath(e.Via)
	case s.SetsUpDatapath(dst): // a daemon that has just returned is busy, and slow to handle frames
		return true
	case t.Reason == paths.Unanswered || t.Reason == paths.Costlier: // the tunnel's own link has been judged
		return false
	case t.InSession(): // in a full mesh, the connection follows soon
		return !s.Sparse()
	}
	return t.Relayed() // the relay may not have noticed yet that the peer's daemon is gone
}
