package ipam

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// claimAttempts is how often sending the request for a claim may fail before the claim fails.
const claimAttempts = 5

// removeIfDead is the remedy for a claim in the range of a peer that cannot be reached.
const removeIfDead = "use 'rmpeer' if that peer is dead"

// claim records a specific address for owner. It returns a waiter if it cannot decide at once.
func (rq *requests) claim(owner string, p netip.Prefix, now time.Time) (*waiter, error) {
	rq.recovery.resume(now)
	w := newWaiter(owner)
	w.addr = p
	if rq.released {
		return nil, fmt.Errorf("ipam: claim %v for %s: %w", p, owner, ErrReleased)
	}
	if rq.tryClaim(w); w.answered {
		return nil, w.err
	}
	if rq.waiting.len() >= maxWaiting {
		return nil, fmt.Errorf("ipam: claim %v for %s: %w", p, owner, ErrBusy)
	}
	rq.boot.startVote(now)
	if rq.tryClaim(w); w.answered { // our own vote may have created the ring
		return nil, w.err
	}
	rq.waiting.claims = append(rq.waiting.claims, w)
	return w, nil
}

// adopt claims the addresses that were found in use at startup.
func (rq *requests) adopt(list []Holding) {
	for _, h := range list {
		if h.Addr.Addr().Unmap().Is4() != rq.is4() {
			continue
		}
		w := newWaiter(h.Owner)
		w.addr, w.adopted = netip.PrefixFrom(h.Addr.Addr().Unmap(), h.Addr.Bits()), true
		if rq.tryClaim(w); !w.answered {
			rq.waiting.claims = append(rq.waiting.claims, w)
		} else if w.err != nil {
			rq.log.Warn("adopted address belongs to another owner", "owner", h.Owner, "err", w.err)
		}
	}
}

// tryClaim answers w if possible, and otherwise asks the peer that owns the range (section 4.4). A new
// address must be one that we may allocate. An adopted address is already in use, so it is recorded
// whatever the ring says, and becomes a [Stray] if another peer owns its range.
func (rq *requests) tryClaim(w *waiter) {
	if w.answered {
		return
	}
	ip := w.addr.Addr()
	a := addr.FromNetip(ip)
	if holder, ok := rq.allocated.owner(ip); ok {
		w.answer(w.addr, rq.claimHeld(w, holder, rq.universe.Contains(a)))
		return
	}
	if rq.universe.Contains(a) {
		blocks, authority := condition(blocksAllocation), rq.authority(a)
		if w.adopted {
			blocks, authority = noRing|fenced, rq.self
		}
		if _, unverified := rq.unverified.owner(ip); unverified || rq.blocked(blocks) != 0 {
			return
		}
		if authority != rq.self {
			rq.out.request(request{want: addr.Single(a), to: []peer.Name{authority}, claim: true})
			return
		}
	}
	rq.allocateTo(w.recordedFor(), w.addr)
	rq.recent.noteAllocated(w.addr)
	w.answer(w.addr, nil)
}

// explainClaim adds the reason to the error of a claim that was still waiting for an unreachable peer.
func (rq *requests) explainClaim(w *waiter, err error) error {
	if a := addr.FromNetip(w.addr.Addr()); rq.universe.Contains(a) && !rq.known(rq.authority(a)) {
		return fmt.Errorf("%w: the address is in the range of the unreachable peer %s; %s", err, rq.name(rq.authority(a)), removeIfDead)
	}
	return err
}

// claimHeld decides a claim for an address that is already recorded for holder.
func (rq *requests) claimHeld(w *waiter, holder string, inside bool) error {
	own := w.addr.Addr().String()
	switch {
	case holder == w.owner, w.owner == Anonymous:
		return nil
	case !inside:
		return conflictWithOwner(w.addr, "already in use by", holder)
	case holder == own:
		return fmt.Errorf("ipam: %w: address %v already in use", ErrConflict, w.addr)
	}
	return conflictWithOwner(w.addr, "is already owned by", holder)
}

// failClaims fails the claims for addresses in want that belong to from. If sendErr is set, the request
// could not be sent, and each claim gets a few more attempts.
func (rq *requests) failClaims(from peer.Name, want addr.Range, sendErr error) {
	for _, w := range rq.waiting.claims {
		a := addr.FromNetip(w.addr.Addr())
		if !want.Contains(a) || rq.authority(a) != from {
			continue
		}
		err := conflictWithPeer(w.addr, rq.name(from))
		if sendErr != nil {
			if w.unsent++; w.unsent <= claimAttempts {
				continue
			}
			err = fmt.Errorf("%w - %w; %s", err, sendErr, removeIfDead)
		}
		w.answer(netip.Prefix{}, err)
	}
	rq.waiting.claims = unanswered(rq.waiting.claims)
}
