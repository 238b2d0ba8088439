package plumtree

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MinEager is the number of eager links that a peer maintains. A tree needs only one; the spares
	// keep updates flowing while a lost connection is being replaced.
	MinEager = 3
	// redundantLimit is how many more redundant than new entries an eager link may deliver before it
	// is pruned.
	redundantLimit = 64
	// urgentLazy is how many lazy links also carry an urgent entry.
	urgentLazy = 2
	// digestFanout is how many neighbours receive a digest in one round.
	digestFanout = 3
	// comparisonBurst is how many version lists may arrive at once, after a delay in the network.
	comparisonBurst = 4
)

// A Link is Plumtree's state for one connection.
type Link struct {
	// Congestion returns how long packets wait in the queues of a congested line. The default returns 0.
	Congestion func() time.Duration
	// Behind reports whether the neighbour is late in reading earlier entries. The default returns false.
	Behind func() bool

	name  peer.Name
	out   *sendq.Outbox
	delta bool // false for a neighbour that speaks only Weave Net's protocol
	leaf  bool // the neighbour is a leaf, so the link is always eager, and leads to no further peer

	eager       atomic.Bool       // written on the loop
	comparisons ratelimit.Limiter // of version lists received; belongs to the connection's reader

	// The remaining fields belong to the loop.
	stalled    bool      // the neighbour is not responding
	redundant  int       // redundant entries received, less the new entries
	flushedAt  time.Time // when queued entries were last released
	versionsAt time.Time // when a version list was last sent
}

// NewLink returns the Link to a neighbour. delta tells whether both ends support deltas, which the
// other extensions require.
func NewLink(remote *wire.Features, out *sendq.Outbox, delta bool) *Link {
	return &Link{
		name: remote.Name, out: out, delta: delta,
		Congestion:  func() time.Duration { return 0 },
		Behind:      func() bool { return false },
		leaf:        delta && remote.Details.Leaf(),
		comparisons: ratelimit.Limiter{Interval: versionsPause, Burst: comparisonBurst},
	}
}

// Eager reports whether new entries are pushed over the link. It may be called from any goroutine.
func (l *Link) Eager() bool { return l.eager.Load() }

// spreads reports whether the neighbour passes deltas on to other peers.
func (l *Link) spreads() bool { return l.delta && !l.stalled && !l.leaf }

func (l *Link) setEager() {
	l.eager.Store(true)
	l.redundant = 0
}

// send queues a control message. If the queue is full, the next digests differ and repair the loss.
func (l *Link) send(msg []byte) { _ = l.out.Send(msg) }

// graft makes the link eager in both directions.
func (l *Link) graft() {
	l.setEager()
	l.send([]byte{wire.TagDelta, wire.DeltaEager})
}

// linkSet holds the links by neighbour, and decides which of them are eager.
type linkSet map[peer.Name]*Link

func (s linkSet) countEager() (n int) {
	for _, l := range s {
		if l.spreads() && l.Eager() {
			n++
		}
	}
	return n
}

// prune accounts for an update from l. It makes l lazy if l delivers mostly redundant entries and
// enough other links are eager.
func (s linkSet) prune(l *Link, fresh, redundant int) {
	l.redundant = max(0, l.redundant+redundant-fresh)
	if !l.Eager() || l.leaf || l.redundant == 0 {
		return
	}

	surplus := l.redundant >= redundantLimit && s.countEager() > MinEager+1
	if surplus || (l.Congestion() > 0 && s.countCongested() > MinEager) {
		l.eager.Store(false)
		l.send([]byte{wire.TagDelta, wire.DeltaLazy})
	}
}

// countCongested counts the eager links that are congested. If there are many, they share one slow line,
// which has no room for a copy of each update on each link.
func (s linkSet) countCongested() (n int) {
	for _, l := range s {
		if l.Eager() && l.Congestion() > 0 {
			n++
		}
	}
	return n
}

// replace is called when the link lost has closed or become lazy. If fewer than MinEager links are
// still eager, it grafts another link.
func (s linkSet) replace(lost *Link) {
	if s.countEager() >= MinEager || s.countCongested() >= MinEager {
		return
	}
	for _, l := range s {
		if l.spreads() && !l.Eager() && l != lost {
			l.graft()
			return
		}
	}
}

// hasLegacy reports whether any neighbour speaks only Weave Net's protocol.
func (s linkSet) hasLegacy() bool {
	for _, l := range s {
		if !l.delta {
			return true
		}
	}
	return false
}

// sampleDelta returns up to n random links that spread deltas.
func (s linkSet) sampleDelta(n int) (links []*Link) {
	for _, l := range s {
		if l.spreads() {
			links = append(links, l)
		}
	}
	rand.Shuffle(len(links), func(i, j int) { links[i], links[j] = links[j], links[i] })
	return links[:min(n, len(links))]
}
