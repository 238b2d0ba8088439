package dnsserver

import (
	"context"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/base/backoff"
)

const (
	// maxZoneWait is how long a query waits for a zone that is loading. By then most resolvers have
	// repeated the query.
	maxZoneWait = 5 * time.Second
	// A zone does not report its changes, so a waiting query polls it. The interval doubles from
	// minZonePoll to maxZonePoll.
	minZonePoll = 2 * time.Millisecond
	maxZonePoll = 32 * time.Millisecond
)

// mustWait reports whether the zone is still loading, and has no records for a query that it is
// responsible for.
func (a *answerer) mustWait(query *dns.Msg) bool {
	if len(query.Question) != 1 || query.Opcode != dns.OpcodeQuery || a.ready() {
		return false
	}
	q := query.Question[0]
	var name string
	switch {
	case q.Qtype == dns.TypeDS:
		return false
	case a.apexOf(q.Name) != "":
		name = q.Name
	case isReverse(q.Name):
		addr, valid := addrOf(q.Name)
		if !valid || !a.inRange(addr) {
			return false
		}
		_, named := a.lookupReverse(addr)
		return !named
	case dns.CountLabel(q.Name) == 1 && (q.Qtype == dns.TypeA || q.Qtype == dns.TypeAAAA):
		name = q.Name + a.domain
	default:
		return false
	}

	// The answer for an alias depends on the name at the end of its chain.
	chain, name, err := a.followAliases(q, name)
	if err != nil || a.apexOf(name) == "" {
		return false
	}
	if len(chain) > 0 && stopsAtAlias(q) {
		return false
	}

	if q.Qtype != dns.TypeA && q.Qtype != dns.TypeAAAA {
		if records, _ := a.lookupRecords(name); len(records) > 0 {
			return false
		}
	}

	addrs, _ := a.lookup(name)
	return addrs.empty() && len(name) > len(a.apexOf(name))
}

// awaitZone waits until the zone can answer a query, or for maxZoneWait. It returns the response,
// or else the exchange that forwards the query.
func (s *Server) awaitZone(ctx context.Context, e *exchange) (msg []byte, forward *exchange) {
	ctx, cancel := context.WithTimeout(ctx, maxZoneWait)
	defer cancel()
	pause := backoff.Delay{Min: minZonePoll, Max: maxZonePoll}
	for backoff.Sleep(ctx, pause.Next()) == nil {
		if a := s.answererFor(e.client); !a.mustWait(e.query) {
			break
		}
	}
	return s.respond(e.raw, e.query, e.network, e.client, e.stranger, false)
}

// quotaOf returns the quota that limits an exchange. Queries that wait for the zone have a quota
// of their own, so that they cannot hold up the queries for outside names.
func (s *Server) quotaOf(e *exchange) *quota {
	if e.early {
		return s.early
	}
	return s.waiting
}
