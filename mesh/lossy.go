package mesh

import (
	"math/rand/v2"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// In a sparse mesh, a lossy link would damage the broadcasts and multicasts of all hosts behind it. The
// local entry therefore lists such a link as not established, and peers of every version route around it.
// A host whose links are all lossy keeps one of them, and so becomes a leaf of every tree.

// lossJitter is the longest random delay before a link of a small mesh is withdrawn or restored. Without a
// delay, two peers would keep withdrawing each other's detour at the same moment. A link with a safe
// detour, as topology.Graph.FrameDetour defines it, is withdrawn immediately.
const lossJitter = 400 * time.Millisecond

// linkLoss is the state of the link to one neighbour. It belongs to the loop.
type linkLoss struct {
	lossy     bool // according to the data plane
	withdrawn bool
	changeAt  time.Time // when withdrawn changes, if that is still necessary then; otherwise zero
}

// reportLoss is like report for a link that has begun or ceased to lose frames.
func (h *health) reportLoss(n *neighbour, lossy bool) {
	h.loop.Do(func() {
		n.loss.lossy = lossy
		h.routing.avoidLossyLinks(time.Now())
	})
}

// avoidLossyLinks withdraws the lossy links that have a detour, and restores all other links.
func (r *routing) avoidLossyLinks(now time.Time) {
	for name, n := range r.neighbours {
		l := &n.loss
		var withdraw, safe bool
		if l.lossy && r.planner.Sparse() && !r.cfg.Leaf {
			withdraw, safe = r.topo.Graph().FrameDetour(name, r.notWithdrawn)
		}
		if withdraw == l.withdrawn {
			l.changeAt = time.Time{}
			continue
		}
		if l.changeAt.IsZero() {
			l.changeAt = now.Add(rand.N(lossJitter + advertiseDelay(r.topo.Size())))
		}
		if now.Before(l.changeAt) && !safe {
			r.refreshing.Schedule(l.changeAt)
			continue
		}
		l.withdrawn, l.changeAt = withdraw, time.Time{}
		if withdraw {
			r.cfg.Log.Info("routing around lossy link", "peer", name)
		} else {
			r.cfg.Log.Info("link returned to the routes", "peer", name, "lossy", l.lossy)
		}
		r.neighboursChanged()
	}
}

// notWithdrawn reports whether a peer is a neighbour whose link is not withdrawn. The graph may lag behind.
func (r *routing) notWithdrawn(name peer.Name) bool {
	n := r.neighbours[name]
	return n != nil && !n.loss.withdrawn
}
