package mesh

import (
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// At most maxStrays stray broadcasts of one source are forwarded immediately in each strayPeriod. More are
	// rarely in flight during a route change, and a higher limit adds copies while a large mesh forms.
	maxStrays   = 2
	strayPeriod = 2 * time.Second
	// strayDelay is how long a joined channel withholds further strays. It is below collectDelay, after
	// which a source that has left has no tree.
	strayDelay = 500 * time.Millisecond
)

// A loopGuard is the reverse-path check for broadcasts, which have neither a hop limit nor a serial number.
//
// A broadcast is a stray if it comes from neither its source nor this peer's parent in the tree of that
// source. That happens while peers disagree about the topology. The first strays are forwarded, because they
// may be the only copies. Forwarding all of them would let broadcasts multiply in loops. A broadcast can
// still circle, but not multiply, while every peer of a loop takes the previous peer for its parent.
//
// The zero value is ready for use. It is safe for concurrent use.
type loopGuard struct {
	mu     sync.Mutex
	since  time.Time         // when the current period began
	strays map[peer.Name]int // by source
}

// check returns the usable hops of a broadcast from src that arrived from the neighbour via. If ok is false,
// the broadcast must be withheld.
func (g *loopGuard) check(graph *topology.Graph, hops []peer.Name, src, via peer.Name) (_ []peer.Name, ok bool) {
	if len(hops) == 0 || via == src || via == graph.BroadcastParent(src) {
		return hops, true
	}
	if !g.allowStray(src, time.Now()) {
		return nil, false
	}
	return without(hops, via), true
}

func (g *loopGuard) allowStray(src peer.Name, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Sub(g.since) >= strayPeriod {
		g.since, g.strays = now, map[peer.Name]int{}
	}
	g.strays[src]++
	return g.strays[src] <= maxStrays
}

func without(list []peer.Name, names ...peer.Name) []peer.Name {
	return slices.DeleteFunc(slices.Clone(list), func(name peer.Name) bool { return slices.Contains(names, name) })
}
