package dnsserver

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// A race sends one query to several upstreams, with staggered starts, and keeps the best response.
//
// It queries the upstreams in order, and starts the next attempt when an attempt fails or the latest
// attempt has had its head start; earlier attempts keep running. For a UDP query, a second round retries
// the upstreams that have not responded over TCP, because some networks block DNS over UDP.
//
// A positive response ends the race at once. A negative response ends it only when all earlier
// upstreams have responded or failed, or when half of the timeout has elapsed, because an earlier
// upstream may serve private names that the later upstreams do not know.
//
// A race has no goroutine. Responses and its alarm drive it, and none of its methods blocks.
type race struct {
	f                  *forwarder
	e                  *exchange
	headStart, timeout time.Duration
	began              time.Time
	done               func(result) // called once without mu, unless the race is aborted
	alarm              alarm

	mu       sync.Mutex
	over     bool
	turn     int       // the number of turns that have been taken or skipped
	nextTurn time.Time // when the next turn is due
	running  []*attempt
	progress []progress // indexed like e.servers
	best     result     // the best response so far
	err      error      // the most recent failure
}

// progress is what a race knows about one upstream.
type progress struct {
	asked    time.Time // when the upstream was first queried; zero if it has not been
	heard    bool      // the upstream has responded, or its first attempt has failed
	answered bool      // the upstream has responded
}

// newRace returns a race. The first call of advance starts it.
func (f *forwarder) newRace(e *exchange, done func(result)) *race {
	r := &race{
		f: f, e: e, headStart: f.headStart, timeout: f.timeout, began: time.Now(), done: done,
		progress: make([]progress, len(e.servers)), err: errTimeout,
	}
	if e.probe { // all steps of a probe, including the retry over TCP, fit into the head start of one query
		r.headStart, r.timeout = f.headStart/4, f.headStart
	}
	r.alarm.ring = func() { r.advance(nil, result{}) }
	return r
}

// advance records the result of an attempt, unless a is nil, and takes all steps that are due.
func (r *race) advance(a *attempt, res result) {
	r.mu.Lock()
	if r.over {
		r.mu.Unlock()
		return
	}
	now := time.Now()
	if slices.Contains(r.running, a) {
		r.note(a, res, now)
	}
	for !r.settled(now) && r.turn < r.turns() && !now.Before(r.nextTurn) {
		r.takeTurn(now)
	}
	if !r.settled(now) {
		r.f.schedule.set(&r.alarm, r.retransmit(now))
		r.mu.Unlock()
		return
	}
	r.end()
	r.mu.Unlock()
	r.countMissed(now)
	r.done(r.outcome())
}

// abort ends the race without a result.
func (r *race) abort() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.end()
}

func (r *race) end() {
	r.over = true
	r.f.schedule.clear(&r.alarm)
	for _, a := range r.running {
		a.stop()
	}
	r.running = nil
}

func (r *race) turns() int {
	if r.e.network == "udp" {
		return 2 * len(r.e.servers) // the second round uses TCP
	}
	return len(r.e.servers)
}

// settled reports whether there is no reason to wait for further responses.
func (r *race) settled(now time.Time) bool {
	elapsed := now.Sub(r.began)
	switch {
	case r.best.rank == found, elapsed >= r.timeout, len(r.running) == 0 && r.turn == r.turns():
		return true
	case r.best.rank == notFound:
		return elapsed >= r.timeout/2 || !slices.ContainsFunc(r.progress[:r.best.place], func(p progress) bool { return !p.heard })
	}
	return false
}

// takeTurn starts the next attempt, or skips it, or postpones it if there are too many TCP connections.
func (r *race) takeTurn(now time.Time) {
	a := &attempt{race: r, place: r.turn % len(r.e.servers), network: r.e.network}
	p := &r.progress[a.place]
	if r.turn >= len(r.e.servers) {
		a.network = "tcp"
	}
	if p.answered {
		r.turn++
		return
	}
	if !a.reserve() {
		r.err = errBusy
		r.nextTurn = now.Add(r.headStart / 10)
		return
	}
	r.turn++
	r.nextTurn = now.Add(min(r.headStart, r.timeout/2))
	if r.turn == 1 && r.turns() == 2 && r.e.network == "udp" {
		r.nextTurn = now.Add(2 * r.headStart) // with a single upstream, retransmit over UDP before trying TCP
	}
	if p.asked.IsZero() {
		p.asked = now
		r.f.health.asked(a.server(), now)
	}
	r.launch(a, r.e.raw, now)
}

func (r *race) launch(a *attempt, query []byte, now time.Time) {
	r.running = append(r.running, a)
	if err := a.start(query, now); err != nil {
		r.note(a, result{err: err}, now)
	}
}

// retransmit repeats the datagrams that are due, and returns the time of the race's next step.
func (r *race) retransmit(now time.Time) (next time.Time) {
	next = r.began.Add(r.timeout)
	if r.best.rank == notFound {
		next = r.began.Add(r.timeout / 2)
	}
	if r.turn < r.turns() && r.nextTurn.Before(next) {
		next = r.nextTurn
	}
	for _, a := range r.running {
		if due := a.retransmit(now); !due.IsZero() && due.Before(next) {
			next = due
		}
	}
	return next
}

// note ends an attempt and records its result.
func (r *race) note(a *attempt, res result, now time.Time) {
	a.stop()
	r.running = slices.DeleteFunc(r.running, func(other *attempt) bool { return other == a })
	res.place = a.place
	p := &r.progress[a.place]
	if res.rank <= refused {
		r.nextTurn = now
	}
	if res.rank == failed {
		if !a.isFallback() { // after a failed retry over TCP, the UDP attempt may still succeed
			p.heard = true
			r.err = fmt.Errorf("%v: %w", a.server(), res.err)
		}
		return
	}
	r.f.health.answered(a.server())
	if r.e.network == "udp" {
		r.f.health.setBlocksUDP(a.server(), a.isFallback())
	}
	if rejectsEDNS(res.msg) && r.retryWithoutEDNS(a, now) {
		return
	}
	p.heard, p.answered = true, true
	if res.rank > r.best.rank || res.rank == r.best.rank && res.place < r.best.place {
		r.best = res
	}
}

// retryWithoutEDNS repeats an attempt for an upstream that predates EDNS (RFC 6891, section 7), and reports
// whether it has done so. The server cannot leave that to the client, because many clients do not fall back.
func (r *race) retryWithoutEDNS(rejected *attempt, now time.Time) bool {
	query := withoutEDNS(rejected.query)
	a := &attempt{race: r, place: rejected.place, network: rejected.network}
	if query == nil || !a.reserve() {
		return false
	}
	r.nextTurn = now.Add(min(r.headStart, r.timeout/2))
	r.launch(a, query, now)
	return true
}

// countMissed records a miss for each upstream that has failed, or has been silent for at least its head
// start. An upstream that had less time may merely have been slower than the winner.
func (r *race) countMissed(now time.Time) {
	if len(r.e.servers) == 1 { // health only decides the order of the upstreams
		return
	}
	for i, p := range r.progress {
		if !p.answered && !p.asked.IsZero() && (p.heard || now.Sub(p.asked) >= r.headStart) {
			r.f.missed(r.e.servers[i], now)
		}
	}
}

// outcome returns the best response, cut to the client's size limit.
func (r *race) outcome() result {
	if r.best.rank == failed {
		return result{err: r.err}
	}
	best := r.best
	best.raw, best.err = r.e.relay(best)
	if best.err != nil {
		return result{err: best.err}
	}
	return best
}
