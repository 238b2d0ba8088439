package mesh

import (
	"hash/maphash"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/internal/wire"
)

const (
	// unsettledTime is how long after a change of the topology peers may still disagree about it.
	unsettledTime = 10 * time.Second
	// maxCopies identical broadcasts are accepted in each loopTime, which is how long a lap among busy peers
	// may take. The second copy lets an application repeat a broadcast.
	maxCopies = 2
	loopTime  = 2 * time.Second
	// maxCounted bounds the memory of a loopGuard to about 2 MiB.
	maxCounted = 1 << 16
)

// A loopGuard stops broadcasts that circle while peers disagree about the topology. Broadcasts have neither
// a hop limit nor a serial number, so it recognizes them by their content. The zero value accepts all
// broadcasts. It is safe for concurrent use.
type loopGuard struct {
	mu      sync.Mutex
	changed time.Time // the topology
	since   time.Time // copies were counted
	hash    maphash.Hash
	copies  map[uint64]int
}

func (g *loopGuard) topologyChanged(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.changed = now
}

// accept counts a relayed broadcast, and reports whether it is to be delivered and forwarded.
func (g *loopGuard) accept(m wire.Message, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Sub(g.changed) > unsettledTime {
		g.copies = nil
		return true
	}
	if g.copies == nil || now.Sub(g.since) >= loopTime || len(g.copies) >= maxCounted {
		g.since, g.copies = now, map[uint64]int{}
	}
	g.hash.Reset()
	_, _ = g.hash.Write(m.Channel)
	maphash.WriteComparable(&g.hash, m.Src)
	_, _ = g.hash.Write(m.Payload)
	key := g.hash.Sum64()
	g.copies[key]++
	return g.copies[key] <= maxCopies
}
