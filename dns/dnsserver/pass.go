package dnsserver

import (
	"context"
	"time"

	"github.com/miekg/dns"
)

// yieldTimeout is how long to wait for the upstreams before falling back to the zone; see
// Config.Yield. A resolver on the same host needs less than a millisecond for its own names, and
// clients wait at least 2.5 seconds.
const yieldTimeout = time.Second

// fromCache returns the cached response to a query for the upstreams, or nil. It does not block.
func (s *Server) fromCache(e *exchange, view Zone, now time.Time) []byte {
	if s.cache == nil {
		return nil
	}
	e.key, e.hasKey = keyOf(e, view)
	if !e.hasKey {
		return nil
	}
	entry := s.cache.get(e.key, now)
	if entry == nil {
		return nil
	}
	return entry.replay(e.raw, now, s.answerer.shuffle)
}

// pass completes an exchange, usually by forwarding the query to the upstreams, and returns the
// response for the client.
func (s *Server) pass(ctx context.Context, e *exchange) []byte {
	if e.early {
		msg, forward := s.awaitZone(ctx, e)
		if forward == nil {
			return msg
		}
		e = forward
	}
	if e.cached != nil {
		return s.deliver(e, e.cached)
	}
	s.counts.forwarded.Add(1)
	if s.answerer.yield != nil && e.aliased == nil { // the target of an alias is never a short name
		if response := s.passOrAnswer(ctx, e); response != nil {
			return response
		}
	}
	s.claim(e)
	return s.conclude(e, s.forward.do(ctx, e))
}

// passOrAnswer implements Config.Yield. If the zone could answer the query, it tries the upstreams
// first, and falls back to the zone if they do not know the name. It returns nil for other queries.
func (s *Server) passOrAnswer(ctx context.Context, e *exchange) []byte {
	a := s.answererFor(e.client)
	a.yield = nil
	own, rest := a.answer(e.query, sizeLimit(e.query, e.network))
	if own == nil || rest != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, yieldTimeout)
	defer cancel()
	// Some resolvers respond to every single-label name with NOERROR and no records. An empty
	// response to an A query therefore means that the name is unknown. For other types it is passed
	// on, because a known name commonly has no such records.
	if r := s.forward.do(ctx, e); r.err == nil && r.msg.Rcode == dns.RcodeSuccess &&
		(len(r.msg.Answer) > 0 || e.query.Question[0].Qtype != dns.TypeA) {
		return s.deliver(e, r.raw)
	}
	raw, _ := own.Pack() // nil if the name is invalid in DNS
	return raw
}

// deliver prepares an upstream's response for the client: it applies e.verdict and restores the
// client's ID, possibly modifying response. Both fresh and cached responses pass through deliver.
// It blocks only if e.verdict.Restricted is set.
func (s *Server) deliver(e *exchange, response []byte) []byte {
	response, err := e.verdict.Apply(response, e.name, sizeLimit(e.query, e.network))
	if err != nil {
		s.counts.failed.Add(1)
		s.log.Debug("response not admitted", "name", e.query.Question[0].Name, "err", err)
		return e.servfail()
	}
	copy(response, e.raw[:2]) // the ID
	return e.forClient(response)
}
