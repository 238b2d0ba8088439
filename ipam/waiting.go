package ipam

import (
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// deniedFor is how long a peer that has denied a range is not asked for it again.
	deniedFor = 30 * time.Second
	// deniedLeast is the same for a peer that reports more free addresses since: the interval at which Weave Net asks.
	deniedLeast = 5 * time.Second
)

// waiting has the calls that cannot be answered yet, each kind in order of arrival. They are retried when the ring changes,
// and at every tick.
type waiting struct {
	primes   []*waiter
	claims   []*waiter
	allocs   []*waiter
	watchers []*waiter               // calls to Verify and WaitLost; len does not count them, because they start no vote
	denied   map[denial]refusal      // denials, by peer and range
	asked    map[peer.Name]time.Time // peers that were asked for a range and have not answered, since when
}

// refusal is how long a denial counts.
type refusal struct {
	until time.Time
	free  uint64 // the least that the peer has reported since; if it reports more, it has got some
}

// waiter is a call that waits.
type waiter struct {
	owner    string
	subnet   netip.Prefix             // what to allocate from
	addr     netip.Prefix             // what to claim
	until    func(*core, string) bool // what to watch for
	unsent   int                      // how often the request could not be sent
	adopted  bool                     // found in use at start; no call waits for the claim
	answered bool
	result   netip.Prefix
	err      error
	done     chan struct{} // closed when answered
}

func newWaiter(owner string) *waiter { return &waiter{owner: owner, done: make(chan struct{})} }

// recordedFor returns the owner for which a claimed address is recorded.
func (w *waiter) recordedFor() string {
	if w.owner == Anonymous {
		return w.addr.Addr().String()
	}
	return w.owner
}

func (w *waiter) answer(p netip.Prefix, err error) {
	if !w.answered {
		w.answered, w.result, w.err = true, p, err
		close(w.done)
	}
}

func (q *waiting) len() int { return len(q.primes) + len(q.claims) + len(q.allocs) }

// remove drops a call that was cancelled.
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

// deny notes that d.to gives nothing of d.want.
func (q *waiting) deny(d denial, now time.Time) {
	if q.denied == nil {
		q.denied = make(map[denial]refusal)
	}
	for old, r := range q.denied {
		if now.After(r.until) || len(q.denied) >= maxDenials {
			delete(q.denied, old)
		}
	}
	q.denied[d] = refusal{until: now.Add(deniedFor), free: math.MaxUint64}
}

// hear compares the denials of want with the free addresses that peers report there: a denial ends when the peer reports more
// than before.
func (q *waiting) hear(want addr.Range, donors []ring.Donor, now time.Time) {
	told := make(map[peer.Name]uint64, len(donors))
	for _, d := range donors {
		told[d.Peer] = d.Free
	}
	for d, r := range q.denied {
		switch free := told[d.to]; {
		case d.want != want:
		case free > r.free && now.Sub(r.until) >= deniedLeast-deniedFor:
			delete(q.denied, d)
		default:
			r.free = min(free, r.free)
			q.denied[d] = r
		}
	}
}

// ask notes that p is asked for a range. After a time without an answer it counts as any other peer again.
func (q *waiting) ask(p peer.Name, now time.Time) {
	maps.DeleteFunc(q.asked, func(_ peer.Name, at time.Time) bool { return now.Sub(at) >= deniedFor })
	if q.asked == nil {
		q.asked = make(map[peer.Name]time.Time)
	}
	if _, again := q.asked[p]; !again {
		q.asked[p] = now
	}
}

// silent reports whether p was asked for a range a while ago and has not answered.
func (q *waiting) silent(p peer.Name, now time.Time) bool {
	at, asked := q.asked[p]
	return asked && now.Sub(at) >= tick
}

// refused reports whether a denial still counts.
func (q *waiting) refused(d denial, now time.Time) bool { return now.Before(q.denied[d].until) }

// open removes the answered calls from a list.
func open(list []*waiter) []*waiter {
	return slices.DeleteFunc(list, func(w *waiter) bool { return w.answered })
}

// retry tries again whatever waits: unverified allocations, then the calls to Prime, claims, and allocations.
func (c *core) retry(now time.Time) {
	defer c.answerWatchers()
	c.restoreVerified()
	q := &c.waiting
	if q.len() == 0 {
		return
	}
	if !c.hasRing() {
		c.startVote(now)
	}
	if !c.hasRing() {
		return
	}
	for _, w := range q.primes {
		w.answer(netip.Prefix{}, nil)
	}
	q.primes = nil
	for _, w := range q.claims {
		c.tryClaim(w)
	}
	q.claims = open(q.claims)
	hopeless := make(map[netip.Prefix]bool) // an earlier waiter found nothing left of the subnet
	for _, w := range q.allocs {
		if !hopeless[w.subnet] && !c.isUnverified(w.owner, w.subnet) {
			c.tryAllocate(w, now)
			hopeless[w.subnet] = !w.answered
		}
	}
	q.allocs = open(q.allocs)
}

// retryAllocs follows a release of addresses, for which an allocation may wait.
func (c *core) retryAllocs(now time.Time) {
	if len(c.waiting.allocs) > 0 {
		c.retry(now)
	}
}
