package retain

import (
	"time"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Adopt takes over the tunnels of a previous run for the hold time. The list may name a tunnel many times.
func (s *Set) Adopt(found []Remnant, now time.Time) {
	adopted := map[Key]*record{}
	reflects := map[Endpoints]bool{}
	for _, t := range found {
		r := adopted[t.Key]
		if r == nil {
			r = &record{Tunnel: t.Tunnel, adopted: true, state: replaced, ends: now.Add(s.hold)}
			adopted[t.Key] = r
		}

		if t.Sends {
			r.enter(absent, now)
		}
		if t.Echo != (overlay.MAC{}) {
			r.Tunnel = t.Tunnel
			reflects[t.Endpoints] = true
		}
	}

	for key, r := range adopted {
		// Echo frames go only to neighbours, so the other peers at the same endpoints are behind a relay.
		r.relayed = r.isBlind() && reflects[r.Endpoints]
		if s.records[key] == nil {
			s.records[key] = r
		}
	}
}

// identifyPeers finds the peers of adopted records.
func (s *Set) identifyPeers(mesh Mesh, links map[Key]Link) {
	var unnamed []*record
	for _, r := range s.records {
		if r.Peer == 0 {
			unnamed = append(unnamed, r)
		}
	}
	if len(unnamed) == 0 {
		return
	}

	// A peer may be revoked before the routes of this run have ever named it.
	byEcho := map[overlay.MAC]peer.Name{}
	for name := range mesh.Evicted() {
		byEcho[echo.MAC(name)] = name
	}
	for _, l := range links {
		byEcho[l.Echo] = l.Peer
	}

	for _, r := range unnamed {
		r.Peer = findPeer(r, mesh, byEcho)
	}
}

// identifyRelays finds the adopted records whose endpoints belong to another peer, which is then their relay.
func (s *Set) identifyRelays() {
	neighbours := map[Endpoints]peer.Name{}
	for _, r := range s.records {
		if r.isDirect() && r.Peer != 0 {
			neighbours[r.Endpoints] = r.Peer
		}
	}

	for _, r := range s.records {
		relay := neighbours[r.Endpoints]
		if r.adopted && !r.isDirect() && relay != 0 && relay != r.Peer {
			r.relayed = true
			r.Via = relay
		}
	}
}

// isDirect reports whether the record is known to have its peer at the other end.
func (r *record) isDirect() bool { return !r.isBlind() || (!r.adopted && !r.relayed) }

// findPeer returns the peer of an adopted record, or zero. An echo address is better evidence than a short ID,
// which may have passed to another peer.
func findPeer(r *record, mesh Mesh, byEcho map[overlay.MAC]peer.Name) peer.Name {
	name, _ := mesh.Named(r.To)
	if r.isBlind() || echo.MAC(name) == r.Echo {
		return name
	}
	return byEcho[r.Echo]
}
