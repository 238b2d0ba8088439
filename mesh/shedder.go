package mesh

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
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
	switch {
	case s.cfg.Leaf:
		return len(s.spareOfLeaf())
	case s.cfg.ConnLimit <= 0:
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
		n.shed.Store(true)
		_ = n.Out.Send(wire.GoodbyeMessage(wire.GoodbyeLimit))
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
// connection, or nil if every connection is needed. Neighbours on the rings come last.
func (s *shedder) leastNeeded() (best *neighbour) {
	g, adjacent, most := s.topo.Graph(), s.planner.Adjacent(), 0
	if s.cfg.Leaf {
		return s.spareOfLeaf()[0]
	}

	for name, n := range s.neighbours {
		score := g.Degree(name)
		needed := score < dial.MinConnLimit
		if n.leaf {
			needed = score < dial.LeafConns
		}
		if needed {
			continue
		}

		if !slices.Contains(adjacent, name) {
			score += topology.MaxPeers
		}
		if score > most && g.ReachesWithout(name, s.connected) {
			best, most = n, score
		}
	}
	return best
}

// spareOfLeaf returns the connections that a leaf can close now, in the order in which to close them. A leaf
// without a working relay needs all its connections, and a dead connection times out by itself.
func (s *shedder) spareOfLeaf() (spare []*neighbour) {
	relays := s.planner.WorkingRelays()
	if relays == 0 {
		return nil
	}

	g := s.topo.Graph()
	for name, n := range s.neighbours {
		// The connection to another leaf has served its purpose once that leaf has a relay again.
		surplus := relays > dial.LeafConns
		if n.leaf {
			unasked := n.Outbound && !s.planner.Named(name)
			surplus = (unasked || len(s.neighbours) > dial.LeafConns) && s.hasRelay(name)
		}

		if surplus && n.standby && !n.unresponsive() && g.ReachesWithout(name, s.connected) {
			spare = append(spare, n)
		}
	}

	rank := func(n *neighbour) int {
		switch {
		case n.leaf:
			return 0
		case !s.planner.Named(n.name()):
			return 1
		}
		return 2
	}
	slices.SortFunc(spare, func(a, b *neighbour) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(g.Degree(b.name()), g.Degree(a.name())))
	})
	return spare
}

// hasRelay reports whether another leaf lists a working connection to a peer that is not a leaf.
func (s *shedder) hasRelay(leaf peer.Name) bool {
	g := s.topo.Graph()
	if g.Entry(leaf) == nil {
		return false
	}

	for c := range g.Entry(leaf).Conns.All() {
		if c.Established && !g.IsLeaf(c.Remote) {
			return true
		}
	}
	return false
}
