package ipam

import (
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// pollInterval is shorter than the usual gossip interval, on which the timeouts of other peers are based.
const pollInterval = 20 * time.Second

// pollAsLeaf asks another peer for its state while this peer is a leaf that cannot wait five minutes for
// anti-entropy. The detection of a duplicate name would expire in that time, and a roster that lists this
// peer as absent would count as a lost majority.
func (c *core) pollAsLeaf(now time.Time) {
	waiting := c.duplicate.Detected() || slices.Contains(c.roster.Absent(), c.self)
	if !waiting || !c.isLeaf(c.self) || now.Sub(c.polled).Abs() < pollInterval {
		return
	}

	unfit := func(p peer.Name) bool { return p == c.self || !c.members.Reachable(p) }
	sources := slices.DeleteFunc(c.roster.Voters(), unfit)
	if len(sources) == 0 {
		sources = slices.DeleteFunc(c.ring.Owners(), unfit)
	}
	if len(sources) == 0 {
		return
	}

	c.polled = now
	c.out.queryAll([]peer.Name{sources[c.rand.IntN(len(sources))]})
}
