package table

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
)

// A Detour is the relay that measurements have chosen for this peer's own frames to another peer. The zero
// value leaves the choice to the routes.
type Detour struct {
	Via        peer.Name
	OverDirect bool // the relay is better than a direct path too
}

// SetDetour replaces the detour to a peer.
func (s *Set) SetDetour(dst peer.Name, d Detour) {
	if s.Load().detours[dst] == d { // there is only one writer
		return
	}

	s.update(func(in *inputs) bool {
		in.detours = maps.Clone(in.detours)
		in.detours[dst] = d
		if d == (Detour{}) {
			delete(in.detours, dst)
		}
		return true
	})
}

// withDetour gives the detour to dst the lowest cost among the relays, or among all paths.
func (s *Snapshot) withDetour(list []Path, dst peer.Name) []Path {
	d := s.detours[dst]
	if !s.canRelay(d.Via, dst) {
		return list
	}

	p := s.relayPath(d.Via, dst, 1)
	p.Cost = costRelay
	if d.OverDirect {
		p.Cost = costDetour
	}
	return append(slices.DeleteFunc(list, func(other Path) bool { return other.Via == d.Via }), p)
}

// Relays returns the neighbours that can be the detour to dst, sorted by name.
func (s *Snapshot) Relays(dst peer.Name) (names []peer.Name) {
	for _, via := range s.neighbours() {
		if s.canRelay(via, dst) {
			names = append(names, via)
		}
	}
	return names
}

// canRelay reports whether a neighbour works, and delivers frames straight to dst.
func (s *Snapshot) canRelay(via, dst peer.Name) bool {
	if s.measured == nil || !s.isRelay(via) {
		return false
	}

	rest, routed := s.measured.Distance(via, dst)
	return routed && rest == 1
}

// NeighbourLink returns the link of the connection to a peer if that link works without TCP, or nil.
func (s *Snapshot) NeighbourLink(name peer.Name) *Link {
	c := s.connections[name]
	if c == nil || !c.Paths[c.Current].State.Works() {
		return nil
	}
	return c.Paths[c.Current].Handle
}

// Tell sends a control message of the connection itself to a neighbour, unless the neighbour is too old for that.
func (s *Snapshot) Tell(name peer.Name, tag byte, payload []byte) {
	if c := s.connections[name]; c != nil && c.Tell != nil {
		c.Tell(tag, payload)
	}
}

// DirectLink returns the link of the best direct path that works, or nil.
func (t *Table) DirectLink() *Link {
	best := t.at(paths.Best(t.Paths, paths.None, func(p *Path) bool {
		return (p.Kind == paths.Direct || p.Kind == paths.Session) && p.State.Works()
	}))
	if best == nil {
		return nil
	}
	return best.Handle
}

// OnUse sets the function that [Snapshot.NoteUse] calls. The function must not block.
func (s *Set) OnUse(f func(peer.Name)) {
	s.update(func(in *inputs) bool {
		in.used = f
		return false
	})
}

// NoteUse records that frames want the paths in the table of dst. It reports that only once until
// [Table.Rearm] is called, so it is cheap enough for every frame.
func (s *Snapshot) NoteUse(dst peer.Name, t *Table) {
	if t.Best != nil && !t.used.Load() && !t.used.Swap(true) && s.used != nil {
		s.used(dst)
	}
}

// Rearm lets [Snapshot.NoteUse] report the next frame.
func (t *Table) Rearm() { t.used.Store(false) }
