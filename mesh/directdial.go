package mesh

import (
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Two hosts on one LAN that knew each other only through a relay become neighbours when that relay fails. They
// dial the address of their session's direct path. Across NAT the attempts fail, and only the session remains.

const (
	// maxDirectDials limits these connections for a leaf or a peer of a sparse mesh. Such a peer may have
	// hundreds of sessions, and a few neighbours are enough to carry its gossip.
	maxDirectDials = 4

	// A failed attempt is repeated ever more rarely, because a leaf may pay for each packet.
	minDirectRedial = 5 * time.Second
	maxDirectRedial = 5 * time.Minute
)

// A directDial is the state of the attempts to connect to one peer.
type directDial struct {
	running bool      // an attempt, or the connection that it has opened
	next    time.Time // of the next attempt
	delay   backoff.Delay
}

// dialDirectPaths connects to the peers that messages no longer reach, although a session has a direct path to them.
func (r *routing) dialDirectPaths(now time.Time) {
	if r.sw() == nil || r.dial == nil {
		return
	}

	dials := map[peer.Name]*directDial{}
	for name, d := range r.directDials {
		if d.running {
			dials[name] = d
		}
	}
	running := len(dials)

	for _, s := range r.sw().Sessions() {
		if !s.Direct || r.connected(s.Peer) || dials[s.Peer] != nil || !r.needsDirectDial(s.Peer) {
			continue
		}

		d := r.directDials[s.Peer]
		if d == nil {
			d = &directDial{delay: backoff.Delay{Min: minDirectRedial, Max: maxDirectRedial}}
		}
		dials[s.Peer] = d

		if now.Before(d.next) {
			r.redialling.Schedule(d.next)
		} else if running < maxDirectDials || !r.keepsConnectionsFew(s.Peer) {
			running++
			r.startDirectDial(s, d)
		}
	}
	r.directDials = dials
}

// startDirectDial makes one attempt. Its end gives the next peer a turn.
func (r *routing) startDirectDial(s vswitch.SessionStatus, d *directDial) {
	target := dial.Replacement(s.Link.Remote)
	target.Direct = true // the peer may have been removed from the topology by the time it answers
	target.CutOff = r.planner.CutOff()

	d.running = true
	r.workers.Go(func() {
		r.dial(target)
		r.loop.Do(func() {
			now := time.Now()
			d.running = false
			d.next = now.Add(d.delay.Next())
			r.redialling.Schedule(now)
		})
	})
}

// keepsConnectionsFew reports whether it is normal to have no connection to a peer.
func (r *routing) keepsConnectionsFew(name peer.Name) bool {
	return r.planner.Sparse() || r.cfg.Leaf || r.topo.Graph().IsLeaf(name)
}

// needsDirectDial reports whether messages to a peer that is not a neighbour need a new connection.
func (r *routing) needsDirectDial(name peer.Name) bool {
	if !r.keepsConnectionsFew(name) {
		hop := r.view.Load().nextHop(name)
		return hop == nil || !r.connected(hop.name()) || hop.silent()
	}

	// A leaf has a standby connection, and a sparse mesh replaces a lost neighbour by itself. They keep
	// their connections few, and dial only if no route remains.
	if !r.topo.Graph().Reaches(name) {
		return true
	}
	for _, n := range r.neighbours {
		if !n.unresponsive() {
			return false
		}
	}
	return true
}
