package ipam

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
)

// waiting holds the calls that cannot be answered yet. Each list is in the order of arrival.
type waiting struct {
	primes   []*waiter
	claims   []*waiter
	allocs   []*waiter
	watchers []*waiter // calls to Verify and WaitLost; len does not count them, because they start no vote
}

// A waiter is a blocked call.
type waiter struct {
	owner    string
	subnet   netip.Prefix      // for an allocation
	prefers  Preference        // likewise
	addr     netip.Prefix      // for a claim
	until    func(string) bool // for a watcher; it is called with the owner
	verifies bool              // the watcher is a call to Verify
	unsent   int               // how often the request for a claim could not be sent
	adopted  bool              // the address was found in use at startup, so no call is blocked
	asked    []denial          // the first requests for ranges that were sent for an allocation
	full     bool              // the last attempt has found the subnet full
	answered bool
	result   netip.Prefix
	err      error
	done     chan struct{} // closed when the call is answered
}

func newWaiter(owner string) *waiter { return &waiter{owner: owner, done: make(chan struct{})} }

// recordedFor returns the owner under which a claimed address is recorded.
func (w *waiter) recordedFor() string { return holding(w.owner, w.addr).Owner }

func (w *waiter) answer(p netip.Prefix, err error) {
	if !w.answered {
		w.answered, w.result, w.err = true, p, err
		close(w.done)
	}
}

func (q *waiting) len() int { return len(q.primes) + len(q.claims) + len(q.allocs) }

// verifies reports whether a call to Verify waits for an owner's addresses.
func (q *waiting) verifies(owner string) bool {
	return slices.ContainsFunc(q.watchers, func(w *waiter) bool { return w.verifies && w.owner == owner })
}

// remove drops a canceled call.
func (q *waiting) remove(w *waiter) {
	for _, list := range []*[]*waiter{&q.primes, &q.claims, &q.allocs, &q.watchers} {
		if i := slices.Index(*list, w); i >= 0 {
			*list = slices.Delete(*list, i, i+1)
		}
	}
}

// fail answers all calls with err.
func (q *waiting) fail(err error) {
	for _, list := range [][]*waiter{q.primes, q.claims, q.allocs, q.watchers} {
		for _, w := range list {
			w.answer(netip.Prefix{}, err)
		}
	}
	q.primes, q.claims, q.allocs, q.watchers = nil, nil, nil, nil
}

// unanswered removes the answered calls from a list.
func unanswered(list []*waiter) []*waiter {
	return slices.DeleteFunc(list, func(w *waiter) bool { return w.answered })
}

// answerWatchers answers the watchers whose condition now holds.
func (rq *requests) answerWatchers() {
	for _, w := range rq.waiting.watchers {
		if w.until(w.owner) {
			w.answer(netip.Prefix{}, nil)
		}
	}
	rq.waiting.watchers = unanswered(rq.waiting.watchers)
}

// isVerified reports whether the owner's addresses have been checked as far as the reachable peers
// allow.
func (rq *requests) isVerified(owner string) bool {
	undecided := func(p netip.Prefix) bool {
		a := addr.FromNetip(p.Addr())
		if !rq.universe.Contains(a) || rq.ownership.isDuplicate(a) {
			return false
		}
		return rq.unconfirmed || rq.disownedByFormerRing(a) || (rq.hasRing() && rq.awaitsRangeOwner(a))
	}
	return len(rq.unverified.of(owner)) == 0 && !slices.ContainsFunc(rq.allocated.of(owner), undecided) &&
		!slices.ContainsFunc(rq.waiting.claims, func(w *waiter) bool { return w.adopted && w.owner == owner })
}
