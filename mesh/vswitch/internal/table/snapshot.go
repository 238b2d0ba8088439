package table

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/internal/link/floodfilter"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// A Snapshot holds the tables of all peers at one moment. It is immutable apart from cached results.
//
// The routes describe the mesh as last announced, so for a moment they still lead over a link that has
// just failed, and different peers have different routes. Frames in the kernel have no TTL, so two rules
// keep them from looping during that time:
//
//   - Only the peer at which a frame enters the overlay consults its table. A frame is therefore
//     repaired at most once.
//   - A relay forwards a frame only to its destination or to a peer that is farther from its source.
//     Every shortest path satisfies this rule. No cycle does, unless its peers have heard of different
//     failures and so disagree about these distances.
type Snapshot struct {
	inputs
	measured  overlay.MeasuredRoutes // nil if the routes have no distances, which rules out alternates
	mesh      overlay.MeshRoutes     // nil if the routes say nothing about the peers
	sparse    bool
	hasLeaves bool

	tables     func() map[peer.Name]*atomic.Pointer[Table] // a slot for each known peer
	ownFlood   func() []peer.Name
	neighbours func() []peer.Name // the peers with a connection, sorted
}

func newSnapshot(in inputs) *Snapshot {
	s := &Snapshot{inputs: in}
	s.measured, _ = in.Routes.(overlay.MeasuredRoutes)
	if mesh, ok := in.Routes.(overlay.MeshRoutes); ok {
		s.mesh = mesh
		s.sparse = mesh.Sparse()
		s.hasLeaves = mesh.HasLeaves()
	}

	s.tables, s.ownFlood = sync.OnceValue(s.makeSlots), sync.OnceValue(s.floodWithLastResorts)
	s.neighbours = sync.OnceValue(func() []peer.Name { return slices.Sorted(maps.Keys(s.connections)) })
	return s
}

func (s *Snapshot) makeSlots() map[peer.Name]*atomic.Pointer[Table] {
	names := slices.AppendSeq(slices.AppendSeq(slices.Clone(s.Routes.Peers()), maps.Keys(s.connections)), maps.Keys(s.sessions))
	slots, byName := make([]atomic.Pointer[Table], len(names)), make(map[peer.Name]*atomic.Pointer[Table], len(names))
	for i, name := range names {
		byName[name] = &slots[i]
	}
	delete(byName, s.Self)
	return byName
}

// Peers returns the other peers that have a route, a connection or a session, sorted by name.
func (s *Snapshot) Peers() []peer.Name { return slices.Sorted(maps.Keys(s.tables())) }

// Neighbours returns the peers that have a connection, sorted by name. The caller must not modify the result.
func (s *Snapshot) Neighbours() []peer.Name { return s.neighbours() }

// noPaths is the table of an unknown peer.
var noPaths = &Table{Reason: paths.NothingWorks}

// noPathsYet is the table of an unknown peer that is expected to return.
var noPathsYet = &Table{Reason: paths.NothingWorks, Waiting: true}

// Table returns the table of a peer. It is never nil.
func (s *Snapshot) Table(dst peer.Name) *Table {
	slot := s.tables()[dst]
	if slot == nil {
		if _, routed := s.Routes.NextHop(dst); routed {
			return s.build(dst) // the routes have left it out of their list of peers
		}
		if s.Expects(dst) {
			return noPathsYet
		}
		return noPaths
	}
	t := slot.Load()
	if t == nil {
		t = s.build(dst)
		slot.Store(t)
	}
	return t
}

// Connection returns the entries of the connection to a neighbour, or nil.
func (s *Snapshot) Connection(remote peer.Name) *Connection { return s.connections[remote] }

// NextHop returns the peer to which to send a unicast frame that entered the overlay at src.
func (s *Snapshot) NextHop(src, dst peer.Name) (hop peer.Name, ok bool) {
	if src == s.Self {
		if best := s.Table(dst).Best; best != nil {
			return cmp.Or(best.Via, dst), true
		}
		return 0, false
	}
	hop, routed := s.Routes.NextHop(dst)
	if routed && (hop == dst || s.leadsAway(src, hop)) {
		return hop, true
	}
	// The source has other routes than this relay. A frame that goes straight to its destination cannot loop.
	// Even a link that is down is worth trying, because it may only be stalled.
	c := s.connections[dst]
	return dst, c != nil && (c.best().State.Works() || c.Down())
}

// leadsAway reports whether hop is farther from src than this peer is. A source without a route passes,
// because the kernel of a stopped daemon keeps sending.
func (s *Snapshot) leadsAway(src, hop peer.Name) bool {
	if s.measured == nil {
		return true
	}
	here, known := s.measured.Distance(src, s.Self)
	there, _ := s.measured.Distance(src, hop)
	return !known || there > here
}

// Link returns the link to hop for frames from src to dst, or nil. The direct path of a session is not
// announced, so it carries only this peer's own frames and cannot be part of a loop.
func (s *Snapshot) Link(hop, src, dst peer.Name) *Link {
	if _, open := s.sessions[dst]; open && src == s.Self && hop == dst {
		if t := s.Table(dst); t.InSession() {
			return t.Best.Handle
		}
	}
	if c := s.connections[hop].forFrames(src, dst); c != nil {
		return c.best().Handle
	}
	return nil
}

// OwnLink returns the link that the switch gives this peer's unicast frames for dst to, or nil.
func (s *Snapshot) OwnLink(dst peer.Name) *Link {
	if p := s.Table(dst).Best; p != nil {
		return p.Handle
	}
	return nil
}

// RoutedLink returns the link of a connection on which this peer's frames to dst leave, or nil.
func (s *Snapshot) RoutedLink(dst peer.Name) *Link {
	if p := s.Table(dst).Routed; p != nil {
		return p.Handle
	}
	return nil
}

// SetsUpDatapath reports whether a kernel link to a neighbour is untested, and preferred to the link in use.
func (s *Snapshot) SetsUpDatapath(hop peer.Name) bool {
	c := s.connections[hop]
	return c != nil && c.SetsUpKernel
}

// Flood returns the next hops in the broadcast tree of src. The caller must not modify the result.
func (s *Snapshot) Flood(src peer.Name) []peer.Name {
	if src == s.Self {
		return s.ownFlood()
	}
	return s.Routes.Flood(src)
}

// Filter returns the filter for the frames that are flooded to a next hop, or nil. Only a leaf can have a
// filter, because any other peer may have to flood the frames onwards.
func (s *Snapshot) Filter(hop peer.Name) *floodfilter.Filter {
	if c := s.connections[hop]; c != nil && c.Filter != nil && s.Leaf(hop) {
		return c.Filter
	}
	return nil
}

// FloodBPDU is like Flood, but omits the neighbours that do not forward spanning tree frames. They would
// deliver BPDUs but never send any, and RSTP blocks a port on which BPDUs travel in only one direction.
func (s *Snapshot) FloodBPDU(src peer.Name) []peer.Name {
	return slices.DeleteFunc(slices.Clone(s.Routes.Flood(src)), func(hop peer.Name) bool {
		c := s.connections[hop]
		return c == nil || !c.BPDUs
	})
}

// floodWithLastResorts returns the next hops of this peer's own broadcasts. They include the peers that
// have a path but no working route, so that ARP works wherever unicast frames do.
func (s *Snapshot) floodWithLastResorts() []peer.Name {
	hops := slices.Clip(s.Routes.Flood(s.Self))
	for name := range s.connections {
		if _, routed := s.Routes.NextHop(name); !routed && s.Table(name).Best != nil {
			hops = append(hops, name)
		}
	}
	for name, session := range s.sessions {
		if p := s.Table(name).Routed; session.Direct && (p == nil || p.State == paths.Down) && !slices.Contains(hops, name) {
			hops = append(hops, name)
		}
	}
	return hops
}
