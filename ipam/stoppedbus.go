package ipam

import (
	"context"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/gossip"
)

// recheckInterval is how often a call that waits without a bus checks whether that still makes sense. For example,
// a hold-down may have ended without leaving a free address.
const recheckInterval = time.Second

// awaitAnswer blocks until w is answered or ctx is done. If the bus has stopped, and only another peer could
// answer w, it answers w with the cause.
func (a *Allocator) awaitAnswer(ctx context.Context, w *waiter) {
	select {
	case <-w.done:
		return
	case <-ctx.Done():
		return
	case <-gossip.Stopped(a.sender):
	}

	// The context of the call often stops the bus too, and is then the better explanation.
	for ctx.Err() == nil {
		a.failWithoutBus(w)

		select {
		case <-w.done:
			return
		case <-ctx.Done():
		case <-time.After(recheckInterval):
		}
	}
}

func (a *Allocator) failWithoutBus(w *waiter) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if rq := a.core.requests; !w.answered && !rq.mayAnswerAlone(w) {
		rq.waiting.remove(w)
		w.answer(w.result, gossip.StopError(a.sender))
	}
}

// mayAnswerAlone reports whether a waiting call can still be answered without a message from another peer.
func (rq *requests) mayAnswerAlone(w *waiter) bool {
	if w.until != nil && !w.verifies { // only another peer can report that an address is lost
		return false
	}
	if rq.blocked(overlap) != 0 {
		return false
	}
	if !rq.hasRing() {
		return rq.boot.elector != nil && !rq.boot.needsPeers()
	}
	if rq.blocked(fenced) != 0 || rq.awaitsCluster() {
		return false
	}

	// These waits end after a timeout.
	if rq.blocked(unconfirmed|holdDown|duplicateName) != 0 {
		return true
	}
	if w.verifies {
		return rq.awaitOwners > 0
	}

	// A claim that is still waiting needs the owner of the range.
	if !w.subnet.IsValid() || rq.isUnverified(w.owner, w.subnet) {
		return false
	}

	// The call may only be waiting for a better address than a local address. If this peer owns the whole
	// subnet, the call is waiting for Free.
	hosts := addr.FromPrefix(w.subnet).Hosts()
	if _, found := rq.bestFree(w.subnet, hosts); found {
		return true
	}
	for _, r := range overlapping(rq.ring.Ranges(), hosts) {
		if r.Peer != rq.self {
			return false
		}
	}
	return true
}
