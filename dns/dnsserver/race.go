package dnsserver

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// race asks several upstreams one query, staggered in time.
type race struct {
	f *forwarder
	e *exchange

	asked    []time.Time        // when each was asked, in the order of e.servers
	heard    [maxUpstreams]bool // whether each has answered or failed
	answered [maxUpstreams]bool
	best     result // so far
	err      error  // the last one
}

// rank orders answers by how useful they are.
type rank uint8

const (
	failed   rank = iota // no answer
	refused              // an error of this upstream: used if no other answers
	notFound             // the name, or the record, does not exist
	found
)

func rankOf(m *dns.Msg) rank {
	switch {
	case m.Rcode == dns.RcodeNameError, m.Rcode == dns.RcodeSuccess && len(m.Answer) == 0 && !m.Truncated:
		return notFound
	case m.Rcode == dns.RcodeSuccess:
		return found
	}
	return refused
}

// run asks one upstream after the other, each when the previous one has failed or its head start is over, until there is an
// answer that counts. Those that have not answered over UDP are then asked over TCP: some networks let only that through. A negative answer
// counts when all previous upstreams have answered, or after half of the timeout: the first may have names that the others do not.
func (r *race) run(parent context.Context) {
	ctx, cancel := context.WithTimeout(parent, r.f.timeout)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	turns := len(r.e.servers)
	if r.e.network == "udp" {
		turns *= 2 // the second time over TCP
	}
	results := make(chan result, turns)
	turn := time.NewTimer(0)
	defer turn.Stop()
	half := time.After(r.f.timeout / 2)
	var enough <-chan time.Time // half, once there is a negative answer
	next := 0
	for left := turns; left > 0 && !r.settled(); {
		select {
		case <-turn.C:
			if next == turns {
				continue
			}
			place, again := next%len(r.e.servers), next >= len(r.e.servers)
			next++
			if again && r.answered[place] {
				left--
				turn.Reset(0)
				continue
			}
			wg.Go(r.ask(ctx, place, again, results))
			if next == 1 && turns == 2 {
				turn.Reset(2 * r.f.headStart) // the only upstream gets the query again over UDP first
			} else {
				turn.Reset(min(r.f.headStart, r.f.timeout/2))
			}
		case res := <-results:
			left--
			if !res.again || res.rank != failed { // over TCP it may still answer over UDP
				r.note(res, ctx.Err() != nil)
			}
			if res.rank <= refused {
				turn.Reset(0)
			} else {
				enough = half
			}
		case <-enough:
			left = 0
		}
	}
	if parent.Err() == nil {
		r.countMissed()
	}
}

// ask returns a function that asks one upstream. again says that this is its turn over TCP.
func (r *race) ask(ctx context.Context, place int, again bool, to chan<- result) func() {
	e := r.e
	if again {
		e = &exchange{network: "tcp", raw: e.raw, query: e.query}
	} else {
		now := time.Now()
		r.asked = append(r.asked, now)
		r.f.health.asked(r.e.servers[place], now)
	}
	return func() {
		res := result{place: place, again: again}
		if res.raw, res.msg, res.err = r.f.ask(ctx, e, r.e.servers[place]); res.err == nil {
			res.rank = rankOf(res.msg)
		}
		to <- res
	}
}

// settled reports whether the best answer counts.
func (r *race) settled() bool {
	switch r.best.rank {
	case found:
		return true
	case notFound:
		return !slices.Contains(r.heard[:r.best.place], false)
	}
	return false
}

// note records a result. late says that it is only the end of the timeout.
func (r *race) note(res result, late bool) {
	r.heard[res.place] = !late || res.rank != failed
	server := r.e.servers[res.place]
	switch {
	case res.rank != failed:
		r.answered[res.place] = true
		r.f.health.answered(server)
	case !late:
		r.f.health.missed(server, time.Now())
	}
	if res.rank == failed {
		r.err = fmt.Errorf("%v: %w", server, res.err)
	}
	if res.rank > r.best.rank || res.rank == r.best.rank && res.place < r.best.place {
		r.best = res
	}
}

// countMissed counts the upstreams that have not answered although there was time. One that was merely slower than another
// does not count.
func (r *race) countMissed() {
	now := time.Now()
	for i, asked := range r.asked {
		if !r.heard[i] && now.Sub(asked) >= r.f.headStart {
			r.f.health.missed(r.e.servers[i], now)
		}
	}
}
