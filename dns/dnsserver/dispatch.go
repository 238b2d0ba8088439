package dnsserver

import (
	"context"
	"errors"
	"time"
)

// dispatch completes an exchange in the background, within the client's quota, and calls done once with
// the response. The response is nil if the query is dropped. dispatch does not block, and done must not block either.
func (s *Server) dispatch(ctx context.Context, e *exchange, done func(response []byte)) {
	ctx, cancel := context.WithCancel(ctx)
	quota := s.quotaOf(e)
	slot := quota.take(e.tenant, cancel)
	if slot == nil {
		cancel()
		done(s.drop(e))
		return
	}
	finish := func(response []byte) {
		if quota.release(slot) {
			response = s.drop(e)
		}
		cancel()
		done(response)
	}
	if e.early || e.verdict.Restricted || s.answerer.yield != nil { // these steps may block
		go func() { finish(s.pass(ctx, e)) }()
		return
	}
	// An ordinary query gets no goroutine, because starting one wakes another thread, which costs about as
	// much CPU time as forwarding the query does.
	s.counts.forwarded.Add(1)
	s.claim(e)
	s.forward.start(ctx, e, func(r result) { finish(s.conclude(e, r)) })
}

// drop returns the response to a query that exceeds its quota. A UDP client gets no response, so that it repeats the query.
func (s *Server) drop(e *exchange) []byte {
	s.counts.dropped.Add(1)
	if e.network == "udp" {
		return nil
	}
	return e.servfail()
}

// claim lets an exchange fill its entry of the cache, unless another exchange will. It must be followed by conclude.
func (s *Server) claim(e *exchange) { e.claimed = e.hasKey && s.cache.claim(e.key) }

// conclude caches the result of forwarding a query, and returns the response for the client.
func (s *Server) conclude(e *exchange, r result) []byte {
	if e.claimed {
		response, lifetime := cacheable(r, e.key.qtype)
		s.cache.fill(e.key, e.tenant, response, lifetime, time.Now())
	}
	if r.err == nil {
		return s.deliver(e, r.raw)
	}
	if !errors.Is(r.err, context.Canceled) {
		s.counts.failed.Add(1)
		s.log.Debug("no upstream answered the query", "name", e.query.Question[0].Name, "err", r.err)
	}
	return e.servfail()
}
