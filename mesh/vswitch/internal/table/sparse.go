package table

import (
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// AwakeTime is how long a path of a sparse mesh, or a kernel tunnel of a full mesh, keeps its normal heartbeat
	// after its last frame. It spans two sweeps of a kernel datapath, which reports traffic only once in each sweep.
	AwakeTime = 10 * time.Second
	// IdleHeartbeat is the probe interval after that. NAT routers keep a UDP mapping for at least 30 s.
	IdleHeartbeat = 20 * time.Second
	// LeafHeartbeat is the probe interval on the paths of a leaf, apart from the probes that follow frames.
	LeafHeartbeat = 25 * time.Second
)

// Sparse reports whether the mesh is too large for a connection between every pair of peers.
func (s *Snapshot) Sparse() bool { return s.sparse }

// Leaf reports whether a peer, which may be this peer, has a slow or metered link.
func (s *Snapshot) Leaf(name peer.Name) bool { return s.hasLeaves && s.mesh.PeerState(name).Leaf }

// Metered reports whether this peer or the other peer is a leaf.
func (s *Snapshot) Metered(name peer.Name) bool { return s.Leaf(s.Self) || s.Leaf(name) }

// SendsMulticastDirectly reports whether this peer sends sustained multicast to each receiver, instead of
// along its broadcast tree. The uplink of a leaf has room for only one copy.
func (s *Snapshot) SendsMulticastDirectly() bool { return s.Sparse() && !s.Leaf(s.Self) }

// OnDemand reports whether the paths to a peer are opened by traffic, and are hardly probed without it.
func (s *Snapshot) OnDemand(name peer.Name) bool {
	return (s.sparse && s.mesh.PeerState(name).OnDemand) || s.Metered(name)
}

// Failed reports whether the mesh has lost a peer whose idle paths would not notice that. Either the peer is
// [Snapshot.Dead], or all routes to it lead through peers that are.
func (s *Snapshot) Failed(name peer.Name) bool {
	return s.OnDemand(name) && !s.mesh.PeerState(name).Alive
}

// Dead reports whether a peer has failed itself, according to its watchers.
func (s *Snapshot) Dead(name peer.Name) bool {
	return s.Failed(name) && s.mesh.PeerState(name).Dead
}

// markFailed marks the paths to dst as down that the failure detector has disproved. They are not held,
// because the peer's kernel may still forward.
//
// The direct path of a session needs no relay, so a failed relay says nothing about it. The path may even
// work although the peer's watchers cannot reach the peer. The session therefore probes it again.
func (s *Snapshot) markFailed(list []Path, dst peer.Name) {
	if !s.Failed(dst) {
		return
	}

	sessionStands := !s.Dead(dst) || s.sessions[dst].Refutes
	for i, p := range list {
		exempt := p.Kind == paths.TCP || (p.Kind == paths.Session && sessionStands)
		if p.State.Works() && !exempt {
			list[i].State = paths.Down
		}
	}
}

// WakeRelays keeps the connections to the relays awake that would take over the frames to dst. A leaf
// cannot afford that.
func (s *Snapshot) WakeRelays(dst peer.Name) {
	if s.Leaf(s.Self) {
		return
	}

	for _, p := range s.Table(dst).Paths {
		if c := s.connections[p.Via]; c != nil {
			c.Owner.Wake()
		}
	}
}
