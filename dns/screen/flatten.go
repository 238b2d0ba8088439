package screen

import (
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/format/dnsmsg"
)

// flatten rewrites a response for a restricted client, so that it has records only for the queried name.
//
// A cache keeps an alias apart from the records of its target, and uses the alias for all types. It would later
// ask for the target, which the client may not resolve. The records at the end of a chain of aliases therefore
// get the queried name, whatever their type.
func flatten(response []byte, limit int) ([]byte, error) {
	msg, complete := dnsmsg.Unpack(response)
	if !complete {
		return nil, errors.New("incomplete response")
	}
	if len(msg.Question) != 1 { // an error response
		return response, nil
	}
	name, before := msg.Question[0].Name, countRecords(msg)
	if slices.ContainsFunc(msg.Answer, isAlias) {
		resolveAliases(msg, name)
	}
	msg.Answer = slices.DeleteFunc(msg.Answer, func(rr dns.RR) bool { return !hasName(rr, name) })
	msg.Ns = slices.DeleteFunc(msg.Ns, func(rr dns.RR) bool { return isAlias(rr) || hasType(rr, dns.TypeA, dns.TypeAAAA) })
	msg.Extra = slices.DeleteFunc(msg.Extra, func(rr dns.RR) bool { return !hasType(rr, dns.TypeOPT, dns.TypeTSIG, dns.TypeSIG) })
	shortened := limitTTLs(msg.Answer, uint32(MaxTTL/time.Second))
	if !shortened && countRecords(msg) == before {
		return response, nil
	}
	msg.Truncate(limit) // the upstream may have compressed names that Pack does not compress
	msg.Compress = true
	return msg.Pack()
}

// resolveAliases replaces the answer section with the records at the end of the chain that starts at name. They
// get that name, and the lowest TTL of the section.
func resolveAliases(msg *dns.Msg, name string) {
	end, ttl := name, uint32(math.MaxInt32)
	for _, rr := range msg.Answer {
		ttl = min(ttl, validTTL(rr.Header().Ttl))
	}
	for range maxChain {
		i := slices.IndexFunc(msg.Answer, func(rr dns.RR) bool { return hasType(rr, dns.TypeCNAME) && hasName(rr, end) })
		if i < 0 {
			break
		}
		if alias, valid := msg.Answer[i].(*dns.CNAME); valid {
			end = alias.Target
		}
	}
	msg.AuthenticatedData = false // the signatures are for other names
	msg.Answer = slices.DeleteFunc(msg.Answer, func(rr dns.RR) bool {
		return !hasName(rr, end) || isAlias(rr) || hasType(rr, dns.TypeRRSIG, dns.TypeNSEC)
	})
	for _, rr := range msg.Answer {
		rr.Header().Name, rr.Header().Ttl = name, ttl
	}
	if msg.Rcode == dns.RcodeNameError {
		// Only the target is missing. A cache would conclude that no name exists below the alias either (RFC 8020).
		ttl = 0
	}
	msg.Ns = slices.DeleteFunc(msg.Ns, func(rr dns.RR) bool { return len(msg.Answer) > 0 || !hasType(rr, dns.TypeSOA) })
	limitTTLs(msg.Ns, ttl)
	for _, soa := range msg.Ns {
		// A negative response is cached only with the SOA record of a zone that contains the name (RFC 2308).
		if !dns.IsSubDomain(soa.Header().Name, name) {
			soa.Header().Name = dnsmsg.Parent(name)
		}
	}
}

// limitTTLs lowers the TTLs that exceed limit, and reports whether there were any.
func limitTTLs(records []dns.RR, limit uint32) (lowered bool) {
	for _, rr := range records {
		if h := rr.Header(); h.Ttl > limit {
			h.Ttl, lowered = min(validTTL(h.Ttl), limit), true
		}
	}
	return lowered
}

// validTTL returns zero for a TTL whose top bit is set (RFC 2181, section 8).
func validTTL(ttl uint32) uint32 {
	if ttl > math.MaxInt32 {
		return 0
	}
	return ttl
}

func countRecords(msg *dns.Msg) int           { return len(msg.Answer) + len(msg.Ns) + len(msg.Extra) }
func isAlias(rr dns.RR) bool                  { return hasType(rr, dns.TypeCNAME, dns.TypeDNAME) }
func hasType(rr dns.RR, types ...uint16) bool { return slices.Contains(types, rr.Header().Rrtype) }
func hasName(rr dns.RR, name string) bool     { return strings.EqualFold(rr.Header().Name, name) }
