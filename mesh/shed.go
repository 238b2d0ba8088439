package mesh

import (
	"fmt"
	"time"

	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/wire"
)

// A shedder enforces the connection limit by closing connections that the mesh can do without. It
// belongs to the loop.
type shedder struct {
	*core
	table *connTable
	task  loop.Task
}

func newShedder(c *core, table *connTable) *shedder {
	s := &shedder{core: c, table: table}
	s.task.Run = s.shed
	return s
}

// surplus returns by how many connections the limit is exceeded.
func (s *shedder) surplus() int {
	if s.cfg.ConnLimit <= 0 {
		return 0
	}
	return max(0, len(s.neighbours)-s.cfg.ConnLimit)
}

// check schedules shedding if there are too many connections.
func (s *shedder) check(now time.Time) {
	if surplus := s.surplus(); surplus > 0 {
		s.task.Schedule(now.Add(shedDelay(surplus)))
	}
}

// shed closes one surplus connection.
func (s *shedder) shed(now time.Time) {
	if s.surplus() == 0 {
		return
	}
	n := s.leastNeeded()
	if n == nil { // the search is expensive, so do not repeat it at the faster rate of shedDelay
		s.task.Schedule(now.Add(shedPause))
		return
	}
	if n.Delta {
		_ = n.Out.Send(wire.GoodbyeMessage())
	}
	s.workers.Go(func() {
		if loop.Sleep(n.Context(), goodbyeTimeout) {
			n.Fail(ErrLimit)
		}
	})
	s.table.remove(n, fmt.Errorf("%w: closed to make room", ErrLimit))
	s.check(now)
}

// leastNeeded returns the best-connected neighbour that stays reachable without its direct
// connection, or nil if every connection is needed.
func (s *shedder) leastNeeded() (best *neighbour) {
	g, most := s.topo.Graph(), dial.MinConnLimit-1
	for name, n := range s.neighbours {
		if degree := g.Degree(name); degree > most && g.ReachesWithout(name, s.connected) {
			best, most = n, degree
		}
	}
	return best
}
