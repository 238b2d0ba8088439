package table

import (
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
)

// The costs of paths, in ascending order. A link adds its position in the order of preference, which is
// below 256, and a relay adds the length of its route.
const (
	costDetour  paths.Cost = -1 // a relay that has proved to be better than the direct path
	costLink    paths.Cost = 0
	costTunnel             = costLink + 256
	costSession            = costTunnel + 1
	costRelay              = costSession + 1
	// A link that the routes do not include is held down at its other end, or has only just come up.
	costUnannounced = costTCP - 256
	costTCP         = costRelay + tcpLength

	// tcpLength is the length of a TCP path in the routes. It exceeds every route over UDP.
	tcpLength = 1 << 14
)

// A Table lists the paths on which this peer's own frames can reach one other peer. Its exported
// fields are immutable.
type Table struct {
	Paths     []Path
	Best      *Path // nil if there is no path
	Alternate *Path // nil if there is no second path
	Reason    paths.Reason

	// Routed is the best path that does not involve the session. Envelopes take it.
	Routed *Path
	// Sealed is true if the relay paths begin with the link of a session, which encrypts their frames.
	Sealed bool
	// Multicast is true if the best path is a working path of the session, and the peer does not flood
	// the frames onwards that it receives over that path.
	Multicast bool
	// Adjacent is true if frames take the link of the connection, so that the peer needs no session.
	Adjacent bool
	// HasDetour is true if measurements have chosen a relay, whether or not that relay is the best path.
	HasDetour bool
	// Waiting is true if frames wait for a restart to end. Best is then nil: guessing would lose them.
	Waiting bool

	used atomic.Bool // see [Snapshot.NoteUse]
}

// Reachable reports whether the best path is not known to be dead.
func (t *Table) Reachable() bool { return t.Best != nil && t.Best.State != paths.Down }

// Relayed reports whether the best path leads through another peer.
func (t *Table) Relayed() bool { return t.Best != nil && t.Best.Kind == paths.Relay }

// InSession reports whether the best path is a direct path of the session.
func (t *Table) InSession() bool { return t.Best != nil && t.Best.Kind == paths.Session }

// build collects the paths to dst and chooses among them.
func (s *Snapshot) build(dst peer.Name) *Table {
	t, current := &Table{}, paths.None
	hop, routed := s.Routes.NextHop(dst)
	announced := routed && hop == dst
	if c := s.connections[dst].forFrames(s.Self, dst); c != nil {
		// After a restart, frames are waiting for the link, and its other end has no reason to hold it down.
		announced = announced || routed && s.Expects(dst) && c.Paths[c.Current].State.Works()
		// The routes never include the standby connection of a leaf.
		announced = announced || (s.Metered(dst) && c.Paths[c.Current].State.Works())
		// A sparse mesh routes around a lossy link, but this peer's own frames stay on it. They may be
		// causing the loss by congestion, so only a trial moves them to a relay.
		t.Paths = linkPaths(c, announced || (s.Sparse() && c.losesProbes()), routed)
		t.Adjacent = announced && !c.Down()
		if announced || !routed {
			current = c.Current
		}
	} else if announced {
		t.Paths = []Path{{Kind: paths.Direct}} // the connection has just ended, or cannot address the peer
	}
	if routed {
		t.Paths = s.withDetour(s.appendRelays(t.Paths, dst, hop), dst)
	}
	t.HasDetour = s.detours[dst].Via != 0
	session := s.sessions[dst]
	if p := session.Tunnel; p.Handle != nil && p.Handle.carries(s.Self, dst) {
		p.Kind, p.Cost = paths.Session, costTunnel
		t.Paths = append(t.Paths, p)
	}
	if session.Direct {
		t.Paths = append(t.Paths, Path{Kind: paths.Session, Overlay: session.Overlay, State: paths.Up, Cost: costSession, Handle: session.Link})
	}
	s.markFailed(t.Paths, dst)
	s.holdStopping(t.Paths, dst)
	t.Routed = t.at(paths.Best(t.Paths, current, func(p *Path) bool { return p.Kind != paths.Session }))
	t.Sealed = session.Link != nil && !session.Direct
	if t.Sealed {
		t.Paths = sealRelays(t.Paths, session.Link)
	}
	choice := paths.Choose(t.Paths, current)
	t.Best, t.Alternate, t.Reason = t.at(choice.Best), t.at(choice.Alternate), choice.Reason
	if s.Expects(dst) && (t.Best == nil || !t.Best.State.Works()) {
		t.Best, t.Alternate, t.Waiting = nil, nil, true
	}
	t.Adjacent = t.Adjacent && t.Reason != paths.Costlier
	t.Multicast = session.OnDemand && t.InSession() && t.Best.State.Works() && s.SendsMulticastDirectly()
	return t
}

// sealRelays returns a copy of list whose relay paths begin with the link of a session.
func sealRelays(list []Path, session *Link) []Path {
	list = slices.Clone(list)
	for i, p := range list {
		if p.Kind == paths.Relay {
			list[i].Handle = session
		}
	}
	return list
}

func (t *Table) at(i int) *Path {
	if i == paths.None {
		return nil
	}
	return &t.Paths[i]
}

// linkPaths returns the entries for the links of a connection.
//
// While the routes lead around a link, it counts as untested, because its other end may be holding it down.
// Without a route, even a link that is down is worth trying. That costs nothing, restores traffic the
// moment the path heals, and keeps a kernel tunnel in use while the daemon at its other end is frozen.
// A link that has never been tested is not worth it, because the peer may not be ready for frames.
func linkPaths(c *Connection, announced, routed bool) []Path {
	list := make([]Path, len(c.Paths), len(c.Paths)+2)
	for i, p := range c.Paths {
		switch {
		case p.Kind == paths.TCP:
			p.Cost = costTCP
		case !announced:
			p.Cost += costUnannounced
		}
		switch {
		case !routed && p.State == paths.Untested:
			p.State = paths.Held
		case routed && !announced && p.Kind != paths.TCP && p.State.Works():
			p.State = paths.Untested
		}
		list[i] = p
	}
	return list
}

// appendRelays appends the relay that the routes name, and a loop-free alternate (RFC 5286). The alternate
// is a neighbour on another shortest path, or a neighbour of dst. Relays would drop frames on any longer
// detour, which therefore has to wait for new routes.
func (s *Snapshot) appendRelays(list []Path, dst, hop peer.Name) []Path {
	if s.measured == nil {
		if hop != dst {
			list = append(list, s.relayPath(hop, dst, 1))
		}
		return list
	}
	length, _ := s.measured.Distance(s.Self, dst)
	if hop != dst {
		toHop, _ := s.measured.Distance(s.Self, hop)
		list = append(list, s.relayPath(hop, dst, length-toHop))
	}
	neighbours := s.Routes.Flood(s.Self) // all neighbours that the routes know
	if s.Leaf(s.Self) {
		// Relays measure distances through the leaf's uplink, and would drop frames that seem to come closer to it.
		neighbours, length = s.neighbours(), 1
	}
	for _, via := range neighbours {
		if via == hop || !s.isRelay(via) {
			continue
		}
		if rest, ok := s.measured.Distance(via, dst); ok && via != dst && (rest < length || rest == 1) {
			return append(list, s.relayPath(via, dst, rest))
		}
	}
	return list
}

// isRelay reports whether a peer is a working neighbour that forwards frames.
func (s *Snapshot) isRelay(name peer.Name) bool {
	c := s.connections[name]
	return c != nil && c.Paths[c.Current].State.Works() && !s.stopping(name) && !s.Leaf(name)
}

// relayPath returns the entry for a relay whose own route to the destination has the given length. The
// entry is as alive as the link to the relay.
func (s *Snapshot) relayPath(via, dst peer.Name, rest int) (p Path) {
	first := 1
	if c := s.connections[via].forFrames(s.Self, dst); c != nil {
		p = *c.best()
		if c.OverTCP() {
			first = tcpLength
		}
	}
	p.Kind, p.Via, p.Cost = paths.Relay, via, costRelay+paths.Cost(first+rest)
	return p
}
