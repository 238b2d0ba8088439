package dnsserver

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// These constants cap the time that a response stays in the cache. The upstream is usually a cache
// too, which is flushed when its configuration changes. For example, systemd-resolved flushes its
// cache when a VPN connects. This server cannot detect a flush, so it keeps responses only briefly.
// A popular name still costs the upstream just one query a minute.
const (
	maxLifetime         = time.Minute
	maxNegativeLifetime = 15 * time.Second // clients often poll for a name that is being created
)

// A cacheKey holds everything that an upstream's response may depend on. A cached response is
// therefore valid as it is: it fits the client's buffer, and has the flags, the DNSSEC records and the OPT
// record that the client would have received from the upstream.
type cacheKey struct {
	upstream netip.AddrPort
	group    string     // see GroupedZone
	client   netip.Addr // set if the client's view belongs to no group
	name     string     // in lower case
	qtype    uint16
	limit    uint16 // the maximum response size, which also distinguishes TCP from UDP
	edns     uint16 // the flags of the OPT record, including DO
	flags    byte   // the fourth byte of the header, with AD and CD
	viewed   bool   // the client has a view
	hasOPT   bool
	cookie   bool // the query has a cookie, whatever its value
}

// keyOf returns the cache key for a query. view is the client's view, or nil. The result ok is
// false if the query must bypass the cache.
func keyOf(e *exchange, view Zone) (key cacheKey, ok bool) {
	query, q, opt := e.query, e.query.Question[0], e.query.IsEdns0()
	isMeta := q.Qtype >= 128 && q.Qtype <= 255 // such as ANY and AXFR (RFC 6895, section 3.1)
	if len(e.servers) == 0 || !query.RecursionDesired || q.Qclass != dns.ClassINET || isMeta || questionName(e.raw) == nil {
		return key, false
	}
	key = cacheKey{
		upstream: e.servers[0], name: strings.ToLower(q.Name), qtype: q.Qtype,
		limit: uint16(sizeLimit(query, e.network)), flags: e.raw[3], viewed: view != nil,
	}
	if grouped, is := view.(GroupedZone); is {
		key.group = grouped.CacheGroup()
	} else if view != nil {
		key.client = e.client
	}
	others := len(query.Answer) + len(query.Ns) + len(query.Extra) // such as a TSIG signature
	if opt == nil {
		return key, others == 0
	}
	// Other options, such as the client's subnet, may change the response. A cookie is harmless if the
	// upstream ignores it, and cacheable rejects the response otherwise.
	key.hasOPT, key.edns = true, uint16(opt.Hdr.Ttl)
	key.cookie = len(opt.Option) == 1 && opt.Option[0].Option() == dns.EDNS0COOKIE
	return key, others == 1 && opt.Version() == 0 && (len(opt.Option) == 0 || key.cookie)
}

// cacheable returns a copy of a response for the cache, and how long it may be used. The lifetime is
// zero if the response must not be cached.
func cacheable(r result, qtype uint16) (response []byte, lifetime time.Duration) {
	// A later upstream answers only if the first upstream has failed, and may lack its private zones.
	if r.place != 0 || r.rank < notFound || r.msg.Truncated || len(r.raw) > maxDatagram || !isShareable(r.msg) {
		return nil, 0
	}
	response, lifetime = bytes.Clone(r.raw), maxLifetime
	response[2] &^= flagAuthoritative
	var found, hasSOA bool
	valid := eachRecord(response, func(rr record) {
		if rr.rtype == dns.TypeOPT {
			return
		}
		ttl := binary.BigEndian.Uint32(rr.ttl)
		if ttl > math.MaxInt32 { // RFC 2181, section 8
			ttl = 0
		}
		if rr.section == authoritySection && rr.rtype == dns.TypeSOA && len(rr.data) >= minSOASize {
			// The last field, MINIMUM, also limits the TTL of a negative response (RFC 2308, section 5).
			hasSOA, ttl = true, min(ttl, binary.BigEndian.Uint32(rr.data[len(rr.data)-4:]))
			binary.BigEndian.PutUint32(rr.ttl, ttl)
		}
		found = found || rr.section == answerSection && rr.rtype == qtype
		lifetime = min(lifetime, time.Duration(ttl)*time.Second)
	})
	switch {
	case valid && found && r.msg.Rcode == dns.RcodeSuccess:
		return response, lifetime
	case valid && hasSOA && (r.msg.Rcode == dns.RcodeSuccess || r.msg.Rcode == dns.RcodeNameError): // a negative response, possibly after a chain of CNAME records
		return response, min(lifetime, maxNegativeLifetime)
	}
	return nil, 0
}

// isShareable reports whether a response has no signature and no EDNS option that is meant for one client.
//
// Removing a cookie would not make a response shareable. A client that has seen a cookie from a server
// discards later responses without a cookie (RFC 7873, section 5.3).
func isShareable(response *dns.Msg) bool {
	return !slices.ContainsFunc(response.Extra, func(rr dns.RR) bool {
		if opt, is := rr.(*dns.OPT); is {
			return slices.ContainsFunc(opt.Option, func(o dns.EDNS0) bool { return o.Option() != dns.EDNS0EDE })
		}
		return rr.Header().Rrtype == dns.TypeTSIG || rr.Header().Rrtype == dns.TypeSIG
	})
}

// replay returns a copy of the response for a query with the entry's key. The copy spells the name as
// the query does, and has the remaining TTLs. Its addresses are shuffled, because most clients use
// the first address, and would otherwise all connect to one server. shuffle is Config.Shuffle.
func (e *cacheEntry) replay(query []byte, now time.Time, shuffle func(n int, swap func(i, j int))) []byte {
	response, name := bytes.Clone(e.response), questionName(query)
	age := uint32(max(0, now.Sub(e.stored)/time.Second))
	copy(questionName(response), name)
	var owner []byte
	var addrs [][]byte
	eachRecord(response, func(rr record) {
		if rr.rtype == dns.TypeOPT {
			return
		}
		binary.BigEndian.PutUint32(rr.ttl, binary.BigEndian.Uint32(rr.ttl)-age)
		if sameName(rr.owner, name) { // not compressed
			copy(rr.owner, name)
		}
		isAddress := rr.rtype == dns.TypeA && len(rr.data) == 4 || rr.rtype == dns.TypeAAAA && len(rr.data) == 16
		if isAddress && rr.section == answerSection && rr.rtype == e.key.qtype && (owner == nil || sameName(rr.owner, owner)) {
			owner, addrs = rr.owner, append(addrs, rr.data)
		}
	})

	if shuffle == nil {
		shuffle = rand.Shuffle
	}
	if len(addrs) > 1 {
		shuffle(len(addrs), func(i, j int) {
			for k := range addrs[i] {
				addrs[i][k], addrs[j][k] = addrs[j][k], addrs[i][k]
			}
		})
	}
	return response
}
