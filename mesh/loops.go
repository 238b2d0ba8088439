package mesh

import (
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// A peer forwards maxStrays stray broadcasts of one source in each strayPeriod.
const (
	maxStrays   = 2
	strayPeriod = 2 * time.Second
)

// A loopGuard is the reverse-path check for broadcasts, which have neither a hop limit nor a serial number.
//
// A broadcast is a stray if it comes from neither its source nor this peer's parent in the tree of that
// source. That happens while peers disagree about the topology. The first strays are forwarded, because they
// may be the only copies. Forwarding all of them would let broadcasts circle and multiply. The peers that
// miss a broadcast get it from repeatBroadcasts or from anti-entropy.
//
// The zero value is ready for use. It is safe for concurrent use.
type loopGuard struct {
	mu     sync.Mutex
	since  time.Time         // when the current period began
	strays map[peer.Name]int // by source
}

// hops returns the neighbours to which a broadcast is forwarded that came from the neighbour via. For a local
// broadcast, via is the source. The caller must not modify the result.
func (g *loopGuard) hops(graph *topology.Graph, src, via peer.Name) []peer.Name {
	hops := graph.BroadcastHops(src)
	if len(hops) == 0 || via == src || via == graph.BroadcastParent(src) {
		return hops
	}
	if !g.allowStray(src, time.Now()) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(hops), func(hop peer.Name) bool { return hop == via })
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
