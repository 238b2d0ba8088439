package routing

import (
	"context"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// busyInterval is shorter than the probe interval of a busy path.
const busyInterval = 100 * time.Millisecond

// watchNeighbours keeps this host's links to active gateways busy in a sparse mesh, until ctx is canceled.
//
// A gateway is also a relay, and its neighbours would need seconds to notice on an idle link that it has failed.
// Until then they would pass it the standby's announcement and the first frames for the standby.
func (m *Manager) watchNeighbours(ctx context.Context) {
	f := m.cfg.Forwarder
	for pause := busyInterval; backoff.Sleep(ctx, pause) == nil; {
		pause = time.Second
		routes, ok := f.Routes().(overlay.MeshRoutes)
		if !ok || !routes.Sparse() {
			continue
		}

		for _, route := range m.cfg.Registry.Routes() {
			active := route.Gateways[0].Peer
			if len(route.Gateways) > 1 && relaysBetween(routes, m.cfg.Self, active) {
				f.KeepBusy(active)
				pause = busyInterval
			}
		}
	}
}

// relaysBetween reports whether two peers are neighbours whose link may carry the traffic of other peers. The link of
// a leaf does not, and the leaf pays for each probe.
func relaysBetween(routes overlay.MeshRoutes, self, other peer.Name) bool {
	if routes.PeerState(self).Leaf || routes.PeerState(other).Leaf {
		return false
	}

	hop, _ := routes.NextHop(other)
	return other != self && hop == other
}
