package mesh

import (
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// earlyAge covers the time until a new peer's entry has arrived and the routes include it. A very large
	// mesh can take longer, but it repeats its broadcasts anyway; see routing.scheduleRepeats.
	earlyAge = 2 * time.Second
	maxEarly = 64 // for all channels; anti-entropy repairs the loss of further broadcasts
)

// earlyBroadcasts holds the broadcasts whose source has no tree yet. Topology updates are gathered before they
// are sent or applied, so the first broadcasts of a new peer often overtake the news of that peer.
//
// The zero value is ready for use. It is safe for concurrent use.
type earlyBroadcasts struct {
	mu   sync.Mutex
	list []earlyBroadcast // oldest first
}

type earlyBroadcast struct {
	at      time.Time
	src     peer.Name
	forward func()
}

// hasTree reports whether the local peer knows its place in the broadcast tree of src.
func (v *view) hasTree(src peer.Name) bool {
	if src == v.graph.Own().Name {
		return true
	}
	if v.graph.BroadcastParent(src) == 0 {
		return false
	}

	// After a quick restart, the graph still has the connections of the previous run. Only a neighbour can tell.
	n := v.neighbours[src]
	return n == nil || n.Session.Remote.UID == v.graph.Entry(src).UID
}

// awaitTree calls forward as soon as src has a tree. It never calls forward if that takes longer than earlyAge,
// or if too many broadcasts are waiting. forward must not block.
func (c *core) awaitTree(src peer.Name, forward func()) {
	c.early.add(earlyBroadcast{at: time.Now(), src: src, forward: forward})
	c.forwardEarly() // the routes may have changed since the caller looked at them
}

// forwardEarly forwards the waiting broadcasts whose source has a tree by now, and drops those that are too old.
func (c *core) forwardEarly() {
	for _, b := range c.early.take(c.view.Load(), time.Now()) {
		b.forward()
	}
}

func (e *earlyBroadcasts) add(b earlyBroadcast) {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.expire(b.at)
	if len(e.list) < maxEarly {
		e.list = append(e.list, b)
	}
}

// take removes and returns the broadcasts whose source has a tree in v.
func (e *earlyBroadcasts) take(v *view, now time.Time) (ready []earlyBroadcast) {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.expire(now)

	var waiting []earlyBroadcast
	for _, b := range e.list {
		if v.hasTree(b.src) {
			ready = append(ready, b)
		} else {
			waiting = append(waiting, b)
		}
	}

	e.list = waiting
	return ready
}

// expire drops the broadcasts that are too old. The caller holds mu.
func (e *earlyBroadcasts) expire(now time.Time) {
	e.list = slices.DeleteFunc(e.list, func(b earlyBroadcast) bool { return now.Sub(b.at) > earlyAge })
}
