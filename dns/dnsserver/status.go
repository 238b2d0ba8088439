package dnsserver

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// Status is a snapshot of a server. Counters start at 0 with New.
type Status struct {
	Address   netip.AddrPort   // the first of Addresses, or zero
	Addresses []netip.AddrPort // all current listen addresses
	Domain    string           // lower case, with final dot
	TTL       time.Duration
	Upstreams []netip.AddrPort

	Queries   uint64 // received messages
	Ignored   uint64 // of those, answers and fragments, which get no reply
	Malformed uint64 // of those, malformed ones
	Forwarded uint64 // of those, forwarded to upstreams
	Failed    uint64 // of the forwarded ones, not answered by any upstream
	Denied    uint64 // queries that were not forwarded because of Config.Allow
	Dropped   uint64 // queries that were not forwarded because too many were waiting, in all or of the client
	Refused   uint64 // TCP connections that were closed because too many were open, in all or of the client
}

type counts struct {
	queries, ignored, malformed, forwarded, failed, denied, dropped, refused atomic.Uint64
}

// Status returns the state of the server.
func (s *Server) Status() Status {
	addrs := slices.Clone(s.listeners.addresses())
	var first netip.AddrPort
	if len(addrs) > 0 {
		first = addrs[0]
	}
	return Status{
		Address:   first,
		Addresses: addrs,
		Domain:    s.answerer.domain,
		TTL:       time.Duration(s.answerer.ttl) * time.Second,
		Upstreams: s.forward.servers(),
		Queries:   s.counts.queries.Load(),
		Ignored:   s.counts.ignored.Load(),
		Malformed: s.counts.malformed.Load(),
		Forwarded: s.counts.forwarded.Load(),
		Failed:    s.counts.failed.Load(),
		Denied:    s.counts.denied.Load(),
		Dropped:   s.counts.dropped.Load(),
		Refused:   s.counts.refused.Load(),
	}
}
