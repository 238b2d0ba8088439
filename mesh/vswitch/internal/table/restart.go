package table

import (
	"maps"
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
)

// Expect makes the frames to some peers wait while no path to them works, until [Set.EndExpectations] is
// called at or after the given time.
func (s *Set) Expect(names []peer.Name, until time.Time) {
	s.update(func(in *inputs) bool {
		expected := make(map[peer.Name]time.Time, len(in.expected)+len(names))
		maps.Copy(expected, in.expected)
		for _, name := range names {
			expected[name] = until
		}
		delete(expected, in.Self)
		in.expected = expected
		return true
	})
}

// EndExpectations stops waiting for the peers whose time is up, and returns them.
func (s *Set) EndExpectations(now time.Time) (ended []peer.Name) {
	s.update(func(in *inputs) bool {
		in.expected = maps.Clone(in.expected)
		for name, until := range in.expected {
			if !now.Before(until) {
				delete(in.expected, name)
				ended = append(ended, name)
			}
		}
		return len(ended) > 0
	})
	return ended
}

// Expects reports whether frames to a peer would wait if no path to it worked.
func (s *Snapshot) Expects(name peer.Name) bool {
	_, ok := s.expected[name]
	return ok
}

// AnyWaiting reports whether the frames to some peer have to wait.
func (s *Snapshot) AnyWaiting() bool {
	for name := range s.expected {
		if s.Table(name).Waiting {
			return true
		}
	}
	return false
}

// Behind returns the peers to which a shortest path leads through the given peer.
func (s *Snapshot) Behind(relay peer.Name) (names []peer.Name) {
	if s.measured == nil {
		return nil
	}
	toRelay, routed := s.measured.Distance(s.Self, relay)
	if !routed {
		return nil
	}
	for _, name := range s.Routes.Peers() {
		whole, _ := s.measured.Distance(s.Self, name)
		if rest, ok := s.measured.Distance(relay, name); ok && name != relay && toRelay+rest == whole {
			names = append(names, name)
		}
	}
	return names
}

// stopping reports whether the routes still lead to an instance of a peer that has announced its stop.
func (s *Snapshot) stopping(name peer.Name) bool {
	return s.mesh != nil && s.mesh.PeerState(name).Stopping
}

// BehindRestart reports whether frames to a peer are expected to wait for the restart of another peer.
func (s *Snapshot) BehindRestart(name peer.Name) bool { return s.Expects(name) && !s.stopping(name) }

// holdStopping holds the paths to dst that need a daemon that is stopping. A kernel tunnel to such a peer
// is held too. Its datapath then keeps the tunnel as it is, and is not misled by outdated relays.
func (s *Snapshot) holdStopping(list []Path, dst peer.Name) {
	for i, p := range list {
		ofConnection := p.Handle != nil && (p.Kind == paths.Direct || p.Kind == paths.TCP)
		if s.stopping(dst) && !(ofConnection && s.mesh.PeerState(dst).Returned) || p.Kind == paths.Relay && s.stopping(p.Via) {
			list[i].State = paths.Held
		}
	}
}

// Connections returns the owners of all connections.
func (s *Snapshot) Connections() (owners []Verifier) {
	for _, c := range s.connections {
		owners = append(owners, c.Owner)
	}
	return owners
}
