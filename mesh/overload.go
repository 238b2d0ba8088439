package mesh

import (
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
)

// When a large mesh starts, each peer sends a few updates on each channel, and every update wakes up every peer.
// A peer that cannot keep up therefore forwards gossip in batches, in which the updates merge and share a packet.
const (
	// overloadLag is the lag from which a peer counts as overloaded.
	overloadLag = 250 * time.Millisecond
	// overloadBatch is how long an overloaded peer collects gossip for a neighbour.
	overloadBatch = 500 * time.Millisecond
	// overloadHold is how long an overload counts after the last topology update that has met it.
	overloadHold = 4 * time.Second
)

// noteOverload is called on the loop for each topology update.
func (c *core) noteOverload(now time.Time) {
	if c.topo.Size() >= topology.LargeMesh && !c.cfg.Leaf && c.tree.Backoff() >= overloadLag {
		c.overloadEnds.Store(new(now.Add(overloadHold)))
	}
}

// overloaded reports whether gossip should be batched. It may be called from any goroutine.
func (c *core) overloaded() bool {
	ends := c.overloadEnds.Load()
	return ends != nil && time.Now().Before(*ends)
}
