package vswitch

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// PathStatus describes how this peer's unicast frames reach another peer.
type PathStatus struct {
	Peer peer.Name `json:"peer"`
	// Best carries the frames, and Alternate takes over if Best fails. Each is zero if there is no such path.
	Best      Path `json:"best,omitzero"`
	Alternate Path `json:"alternate,omitzero"`
	// Reason explains the choice. Later versions may add values.
	//   - "preferred": Best is the first choice among the direct paths.
	//   - "no_direct_path": there is no connection to the peer, and no session has found a direct path.
	//   - "pending": a better path has not answered yet, or its other end has not announced it.
	//   - "unanswered": a better path has failed or is held down.
	//   - "costlier": a direct path works, but loses many more packets than the relay.
	//   - "nothing_works": no path is known to work, and Best is only a guess.
	Reason string `json:"reason"`
	// RelayCanRead is true if Best is a relay, and no session currently encrypts the frames from end
	// to end. Sessions cannot do that without a password, or while either peer reaches the relay
	// through a kernel tunnel.
	RelayCanRead bool `json:"relay_can_read"`
	// Retained is set while the kernel keeps frames in a tunnel although the tunnel's link is gone or does not
	// answer, as it does while the peer's daemon is down. It works if the peer's kernel returns echo frames.
	Retained Path `json:"retained,omitzero"`
}

// A Path is one way to reach a peer.
type Path struct {
	// Kind is "direct" for the link of a connection, "session" for the direct path of a session, "relay"
	// for a path through other peers, "tcp" for a [overlay.FallbackLink], or "retained" for [PathStatus.Retained].
	Kind    string    `json:"kind"`
	Overlay string    `json:"overlay,omitempty"` // the overlay of the link to the peer, or to Via
	Via     peer.Name `json:"via,omitzero"`      // the first relay
	Works   bool      `json:"works"`             // the link to the peer, or to Via, answers probes
	// RTT is the round-trip time of the whole path without the time spent in queues, in nanoseconds. It is
	// zero until the path has been measured. Only paths that traffic has wanted are measured.
	RTT time.Duration `json:"rtt_ns,omitempty"`
	// Loss is the share of recent probes that got no answer, from 0 to 1. It includes both directions.
	Loss float64 `json:"loss,omitempty"`
}

// Path reports which path the frames to a peer take, and why. It does not block.
func (f *Forwarder) Path(name peer.Name) PathStatus {
	tables := f.tables.Load()
	describe := func(p *table.Path) Path {
		if p == nil {
			return Path{}
		}
		d := Path{Kind: p.Kind.String(), Overlay: p.Overlay, Via: p.Via, Works: p.State.Works()}
		d.RTT, d.Loss = f.detours.Measure(tables, name, p)
		return d
	}

	t := tables.Table(name)
	return PathStatus{
		Peer: name, Best: describe(t.Best), Alternate: describe(t.Alternate), Reason: string(t.Reason),
		RelayCanRead: t.Relayed() && !t.Sealed, Retained: f.retainedPath(tables, name),
	}
}

// retainedPath returns the value of [PathStatus.Retained].
func (f *Forwarder) retainedPath(tables *table.Snapshot, name peer.Name) Path {
	e, ok := f.retained.Entry(name)
	if !ok || tables.ChooseRetained(name, e) <= retained.Standby {
		return Path{}
	}
	return Path{Kind: paths.Retained.String(), Via: e.Via, Works: e.State == paths.Up}
}

// Reachable reports whether a working path to a peer is known, directly or through relays. It is true
// for this peer. Between peers that support fast failover, it turns false within two seconds after a
// host has failed, whether or not frames were flowing. In a sparse mesh, that takes as long as the
// mesh's failure detection. It takes no lock.
func (f *Forwarder) Reachable(name peer.Name) bool {
	return name == f.self || f.tables.Load().Table(name).Reachable()
}

// Routes returns the routes in use.
func (f *Forwarder) Routes() overlay.Routes { return f.tables.Load().Routes }

// SetRoutes replaces the routes.
func (f *Forwarder) SetRoutes(r overlay.Routes) { f.tables.SetRoutes(r) }

// Link returns the link to the neighbour hop for frames from the peer src to the peer dst, or nil
// if there is no such link. A peer to which a session has found a direct path counts as a neighbour
// for frames from this peer to that peer.
func (f *Forwarder) Link(hop, src, dst peer.Name) overlay.Link {
	l := f.tables.Load().Link(hop, src, dst)
	if l == nil {
		return nil
	}
	return l.Link
}

// SetsUpDatapath reports whether a preferred kernel link to a neighbour is still being established,
// so that frames use another overlay only temporarily.
func (f *Forwarder) SetsUpDatapath(hop peer.Name) bool { return f.tables.Load().SetsUpDatapath(hop) }

// SetEvicted replaces the set of peers that the operator has removed on purpose. Each name maps to the
// peer's last known underlay address, which may be zero. The Forwarder retains the map.
//
// Overlays keep a tunnel for a while after its link has closed, so that a daemon can restart without an
// outage. Evicted peers get no such grace period. Open links are not affected. A mesh.Router calls
// SetEvicted for revoked and forgotten peers.
func (f *Forwarder) SetEvicted(peers map[peer.Name]netip.Addr) {
	if !maps.Equal(peers, f.Evicted()) {
		f.evicted.Store(&peers)
		f.watchers.notify(Change{})
	}
}

// Evicted returns the map that was last passed to [Forwarder.SetEvicted]. The caller must not modify it.
func (f *Forwarder) Evicted() map[peer.Name]netip.Addr {
	if peers := f.evicted.Load(); peers != nil {
		return *peers
	}
	return nil
}

// SupportsSessions reports whether one of the switch's overlays is a [overlay.SessionOverlay], without which
// frames to an unconnected peer are always relayed.
func (s *Switch) SupportsSessions() bool {
	return slices.ContainsFunc(s.names, func(name string) bool { _, ok := s.overlays[name].(overlay.SessionOverlay); return ok })
}
