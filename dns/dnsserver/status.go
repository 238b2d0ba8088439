package dnsserver

import (
	"cmp"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// Status is a snapshot of a [Server]. The counters are cumulative since [New].
type Status struct {
	Address   netip.AddrPort   // the first of Addresses, or zero
	Addresses []netip.AddrPort // all current listen addresses
	Domain    string           // lower case, with trailing dot
	TTL       time.Duration
	Upstreams []netip.AddrPort

	Queries   uint64 // messages received
	Ignored   uint64 // responses and truncated headers, which get no reply
	Malformed uint64 // queries that could not be parsed
	Forwarded uint64 // queries forwarded to upstreams
	Failed    uint64 // queries that no upstream answered, or whose verdict could not be applied; see Config.Screen
	Denied    uint64 // queries refused because of Config.Allow, Config.AllowClient, Config.AllowZone or Config.Screen, or of their defaults
	Dropped   uint64 // queries dropped or abandoned because of Config.MaxForwards
	Refused   uint64 // TCP connections closed because of Config.MaxConns

	Restricted uint64 // the part of Denied that is due to Config.Screen, which applies the access rules on a node

	CacheHits      uint64 // queries answered from the cache, which do not count as Forwarded
	CacheEvictions uint64 // responses removed before they expired, because of Config.CacheSize
	CacheEntries   int    // responses in the cache, including expired responses that are not removed yet
	CacheBytes     int    // the size of those responses and their keys
}

type counts struct {
	queries, ignored, malformed, forwarded, failed, denied, restricted, dropped, refused atomic.Uint64
}

// Status returns a snapshot of the server's state.
func (s *Server) Status() Status {
	addrs := slices.Clone(s.listeners.addresses())
	status := Status{
		Address:    cmp.Or(addrs...),
		Addresses:  addrs,
		Domain:     s.answerer.domain,
		TTL:        time.Duration(s.answerer.ttl) * time.Second,
		Upstreams:  s.forward.servers(),
		Queries:    s.counts.queries.Load(),
		Ignored:    s.counts.ignored.Load(),
		Malformed:  s.counts.malformed.Load(),
		Forwarded:  s.counts.forwarded.Load(),
		Failed:     s.counts.failed.Load(),
		Restricted: s.counts.restricted.Load(), // before Denied, which it must not exceed
		Denied:     s.counts.denied.Load(),
		Dropped:    s.counts.dropped.Load(),
		Refused:    s.counts.refused.Load(),
	}
	if s.cache != nil {
		s.cache.report(&status)
	}
	return status
}
