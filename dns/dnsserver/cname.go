package dnsserver

import (
	"errors"
	"fmt"
	"slices"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/format/dnsmsg"
)

// This file resolves the CNAME records of a RecordZone (RFC 1034, sections 3.6.2 and 4.3.2).

// maxAliases limits the CNAME records that one query follows in the zone, which also ends loops.
// Resolvers limit the length of the whole chain, and an outside target may add further aliases.
const maxAliases = 8

func isCNAME(r Record) bool { return r != nil && r.rrtype() == dns.TypeCNAME }

// isAlias reports whether a name in the domain has a CNAME record.
func (a *answerer) isAlias(name string) bool {
	records, _ := a.lookupRecords(name)
	return slices.ContainsFunc(records, isCNAME)
}

// stopsAtAlias reports whether a CNAME record itself answers a question, so that it is not followed.
func stopsAtAlias(q dns.Question) bool { return q.Qtype == dns.TypeCNAME || q.Qtype == dns.TypeANY }

// followAliases returns the chain of CNAME records that starts at name, and the name at which it
// ends. The chain is empty if name is not an alias. name is as for local.
func (a *answerer) followAliases(q dns.Question, name string) (chain []dns.RR, end string, err error) {
	owner := q.Name
	for a.apexOf(name) != "" {
		records, _ := a.lookupRecords(name)
		if !slices.ContainsFunc(records, isCNAME) {
			break
		}

		switch {
		case len(records) > 1:
			return nil, name, errors.New("a CNAME must be the only record of its name")
		case len(name) == len(a.apexOf(name)):
			return nil, name, errors.New("the domain itself cannot have a CNAME")
		case len(chain) == maxAliases:
			return nil, name, fmt.Errorf("CNAME records form a loop, or a chain of more than %d", maxAliases)
		}

		selected, err := a.selectRecords(dns.Question{Name: owner, Qtype: dns.TypeCNAME}, name, records)
		if err != nil {
			return nil, name, err
		}
		chain = append(chain, selected[0])
		name = selected[0].(*dns.CNAME).Target
		owner = name

		if stopsAtAlias(q) {
			break
		}
	}
	return chain, name, nil
}

// resolve is like local, but follows aliases. If they lead to a name that the zone does not answer for,
// reply has only the aliases, and rest is the query that an upstream must answer to complete it.
func (a *answerer) resolve(query *dns.Msg, name string, limit int) (reply, rest *dns.Msg) {
	q := query.Question[0]
	chain, end, err := a.followAliases(q, name)
	switch {
	case err == nil && len(chain) == 0:
		return a.local(query, name, limit), nil
	case unknownEDNS(query):
		return newReply(query, dns.RcodeBadVers), nil
	case err != nil:
		a.invalid(end, err)
		return newReply(query, dns.RcodeServerFailure), nil
	}

	reply = newReply(query, dns.RcodeSuccess)
	reply.Answer = chain
	if stopsAtAlias(q) {
		return reply, nil
	}

	rest = queryFor(end, query)
	var last *dns.Msg
	switch {
	case a.apexOf(end) != "":
		if addrs, _ := a.lookup(end); a.yields(q, name, addrs) {
			return nil, nil
		}
		last = a.local(rest, end, limit)
	case isReverse(end):
		last = a.reverse(rest)
	}
	if last == nil {
		return reply, rest
	}
	return joinReplies(query, chain, last), nil
}

// queryFor returns a query like the client's, but for the target of an alias. It has no EDNS options
// and no signature, because the client does not receive the upstream's response to them.
func queryFor(target string, query *dns.Msg) *dns.Msg {
	q := query.Question[0]
	q.Name = target

	next := &dns.Msg{MsgHdr: query.MsgHdr, Question: []dns.Question{q}}
	if opt := query.IsEdns0(); opt != nil {
		next.SetEdns0(opt.UDPSize(), opt.Do())
	}
	return next
}

// joinReplies returns the response to a query for an alias, given the response for the end of its
// chain. The error code describes the end of the chain, and the AA flag its start (RFC 6604).
func joinReplies(query *dns.Msg, chain []dns.RR, last *dns.Msg) *dns.Msg {
	if last.Rcode != dns.RcodeSuccess && last.Rcode != dns.RcodeNameError {
		return newReply(query, dns.RcodeServerFailure)
	}

	reply := newReply(query, dns.RcodeSuccess)
	reply.Rcode = last.Rcode
	reply.Truncated = last.Truncated
	reply.Answer = slices.Concat(chain, last.Answer)
	reply.Ns = last.Ns
	reply.Extra = last.Extra
	return reply
}

// An aliased is a client's query for an alias whose target is forwarded. Stub resolvers do not follow
// aliases, so the server must. Its exchange is an ordinary query for the target, to which all checks,
// limits and the cache apply as if the client had asked for the target.
type aliased struct {
	query *dns.Msg // as the client sent it
	chain []dns.RR
}

// alone returns a response with only the aliases, for a client that has to resolve the target itself.
func (c *aliased) alone(network string) []byte {
	reply := newReply(c.query, dns.RcodeSuccess)
	reply.Answer = c.chain
	reply.RecursionAvailable = false
	finish(c.query, reply, sizeLimit(c.query, network))
	return packMessage(reply)
}

// forClient turns the response to e.query into the response to the client's query. The two differ
// only if the client has asked for an alias.
func (e *exchange) forClient(response []byte) []byte {
	if e.aliased == nil {
		return response
	}
	query := e.aliased.query

	last, complete := dnsmsg.Unpack(response)
	if !complete {
		return failure(query, dns.RcodeServerFailure)
	}
	referral := last.Rcode == dns.RcodeSuccess && len(last.Answer) == 0 && isReferral(last)
	if referral { // after the aliases, it would look like a name without records
		return failure(query, dns.RcodeServerFailure)
	}

	// Only a negative response needs its authority section. An upstream's additional section is dropped,
	// because the client could mistake addresses in it for data of the zone.
	last.Extra = nil
	if !hasType(last.Ns, dns.TypeSOA) {
		last.Ns = nil
	}

	reply := joinReplies(query, e.aliased.chain, last)
	finish(query, reply, sizeLimit(query, e.network))
	return packMessage(reply)
}

func hasType(section []dns.RR, rrtype uint16) bool {
	return slices.ContainsFunc(section, func(rr dns.RR) bool { return rr.Header().Rrtype == rrtype })
}
