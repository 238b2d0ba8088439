package vswitch

import (
	"slices"
	"time"

	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// addFlooded adds a copy of a flooded frame to a batch for each next hop that a kernel datapath has
// not served. It leaves out the leaves that have no member in the frame's network.
func (s *Switch) addFlooded(b *batch, d Decision, f *overlay.Frame) {
	if b.fromPort {
		hops, claimed := s.forwarder.floods.Lookup(overlay.MAC(f.Data))
		if claimed {
			s.addForHops(b, d.Source, hops, f)
			return
		}
	}

	tables := s.forwarder.tables.Load()
	for _, hop := range d.Flood {
		if !tables.Filter(hop).Passes(overlay.MAC(f.Data[6:])) {
			continue
		}

		link := tables.Link(hop, d.Source, hop)
		if !b.captured || !link.KernelFloods() {
			b.links.Add(link, floodedCopy(f, d.Source, hop))
		}
	}
}

// addForHops adds a copy of a flooded frame to a batch for each hop that a kernel datapath has left to
// the switch, even if the hop has moved to a tunnel since.
func (s *Switch) addForHops(b *batch, src peer.Name, hops floodsplit.Hops, f *overlay.Frame) {
	tables := s.forwarder.tables.Load()
	for hop := range hops.All() {
		if tables.Filter(hop).Passes(overlay.MAC(f.Data[6:])) {
			b.links.Add(s.floodLink(src, hop), floodedCopy(f, src, hop))
		}
	}
}

// isDownstream reports whether this peer floods the frames of src to a neighbour. If that neighbour sends
// such a frame here, the two disagree about the broadcast tree. That happens whenever src has just
// connected, because each of its neighbours then knows only its own link. If they all flooded the frame
// to each other, every hop would multiply its copies.
func (f *Forwarder) isDownstream(neighbour, src peer.Name) bool {
	return slices.Contains(f.Routes().Flood(src), neighbour)
}

// floodLink returns the link to a hop that a kernel datapath has chosen a moment ago, or nil.
func (s *Switch) floodLink(src, hop peer.Name) *table.Link {
	link := s.forwarder.tables.Load().Link(hop, src, hop)
	if link != nil || src != s.self {
		return link
	}

	// The session with the hop may just have ended. The broadcast tree cannot replace it for this
	// frame, because the other receivers in the hop's branch have their copies already.
	if m := s.forwarder.sessions.Load(); m != nil {
		return m.Retired(hop)
	}
	return nil
}

func floodedCopy(f *overlay.Frame, src, hop peer.Name) overlay.Frame {
	return overlay.Frame{Data: f.Data, Src: src, Dst: hop, Flooded: true, Hops: f.Hops, Segments: f.Segments}
}

// floodUpcall is the switch's floodsplit.SendFunc.
func (s *Switch) floodUpcall(src peer.Name, hops floodsplit.Hops, frame []byte) {
	f := overlay.Frame{Data: frame}

	// Local frames get the same treatment as if they had come from the port.
	if src == s.self {
		s.requests.Add(time.Now(), frame)
		if s.restart.holdsFloods.Load() {
			s.enqueue(floodQueue, &f)
			return
		}
	}

	b := s.scratch.Get().(*batch)
	s.addForHops(b, src, hops, &f)
	s.flush(b)
	s.scratch.Put(b)
}
