package dnsserver

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/format/dnsmsg"
)

// responseBuffer is the size of the buffer for an upstream's datagram. The extra byte reveals a datagram
// that is longer than any client may receive.
const responseBuffer = maxDatagram + 1

var (
	errMismatch  = errors.New("response does not match the query")
	errMalformed = errors.New("malformed response")
)

// A result is the outcome of one attempt to query an upstream.
type result struct {
	place int // the upstream's index in exchange.servers
	rank  rank
	raw   []byte
	msg   *dns.Msg
	err   error
}

// rank orders responses by how useful they are.
type rank uint8

const (
	failed  rank = iota // no response
	refused             // an error such as SERVFAIL or REFUSED; used only as a last resort
	// notFound means that the name does not exist or has no records of the queried type, or that the client
	// must change its query. Such a response is final unless an earlier upstream has a better one.
	notFound
	found // records, or a truncated response, which the client will fetch over TCP
)

func rankOf(m *dns.Msg) rank {
	switch {
	case m.Rcode == dns.RcodeSuccess && (len(m.Answer) > 0 || m.Truncated):
		return found
	case m.Rcode == dns.RcodeSuccess && !isReferral(m), m.Rcode == dns.RcodeNameError:
		return notFound
	case m.Rcode == dns.RcodeBadVers, m.Rcode == dns.RcodeBadCookie: // RFC 6891, section 6.1.3; RFC 7873, section 5.3
		return notFound
	}
	return refused
}

// isReferral reports whether a response without answers comes from a server that does not recurse, and only
// names other servers. Such a response says nothing about the name (RFC 2308, section 2.2).
func isReferral(m *dns.Msg) bool {
	return !m.Authoritative && !m.RecursionAvailable && hasType(m.Ns, dns.TypeNS) && !hasType(m.Ns, dns.TypeSOA)
}

// rejectsEDNS reports whether a response is how a server without EDNS reacts to an OPT record (RFC 6891,
// section 7; RFC 2671, section 5.3).
func rejectsEDNS(m *dns.Msg) bool {
	return (m.Rcode == dns.RcodeFormatError || m.Rcode == dns.RcodeNotImplemented) && m.IsEdns0() == nil
}

// withoutEDNS returns a query without its OPT record. It returns nil if the query has no such record, or has
// other additional records, such as a signature that the change would invalidate.
func withoutEDNS(raw []byte) []byte {
	var query dns.Msg
	if query.Unpack(raw) != nil || len(query.Extra) != 1 || query.IsEdns0() == nil {
		return nil
	}
	query.Extra = nil
	raw, _ = query.Pack() // nil if it fails
	return raw
}

// parseResponse checks and ranks a message that has arrived over network in response to a query with an ID. The
// error is errMismatch if the message belongs to another query (RFC 5452, section 9.1). It does not retain raw.
//
// A well-formed response is kept byte for byte. Two other kinds of responses are rebuilt, because
// clients would discard them: responses without a question, and datagrams that are cut short.
func parseResponse(raw []byte, network string, id [2]byte, query *dns.Msg) result {
	if len(raw) < headerSize || [2]byte(raw) != id {
		return result{err: errMismatch}
	}
	msg, complete := dnsmsg.Unpack(raw)
	switch {
	case !msg.Response || msg.Opcode != query.Opcode:
		return result{err: errMismatch}
	case len(msg.Question) > 0:
		if len(msg.Question) > 1 || !sameQuestion(msg.Question[0], query.Question[0]) {
			return result{err: errMismatch}
		}
	case msg.Truncated || rankOf(msg) == refused || msg.IsEdns0() != nil && msg.Rcode >= dns.RcodeBadVers:
		// Servers may omit the question from such responses. Records must not come without a question,
		// because that would spare a forger from guessing it.
		msg.Question, msg.Answer, msg.Ns = query.Question, nil, nil
		msg.Extra = slices.DeleteFunc(msg.Extra, func(rr dns.RR) bool { return rr.Header().Rrtype != dns.TypeOPT })
		return rebuild(msg, query)
	case complete:
		return result{err: errMismatch}
	default:
		return result{err: errMalformed}
	}
	switch {
	case complete && (network == "tcp" || len(raw) <= maxDatagram):
		return result{raw: bytes.Clone(raw), msg: msg, rank: rankOf(msg)}
	case network == "tcp":
		return result{err: errMalformed}
	}
	// The upstream may cut a datagram within a record (RFC 1035, section 4.2.1), and so may a middlebox or
	// our buffer. The TC flag makes the client repeat its query over TCP (RFC 2181, section 9).
	msg.Truncated = true
	return rebuild(msg, query)
}

func sameQuestion(a, b dns.Question) bool {
	return a.Qtype == b.Qtype && a.Qclass == b.Qclass && strings.EqualFold(a.Name, b.Name)
}

// rebuild packs a response that has been changed. It replaces an OPT record that truncation has removed, because
// the client would otherwise conclude that the server lacks EDNS (RFC 6891, section 7).
func rebuild(msg, query *dns.Msg) result {
	if opt := query.IsEdns0(); opt != nil && msg.Truncated && msg.IsEdns0() == nil && !rejectsEDNS(msg) {
		msg.SetEdns0(ednsSize, opt.Do())
	}
	msg.Compress = true
	raw, err := msg.Pack()
	if err != nil {
		return result{err: err}
	}
	return result{raw: raw, msg: msg, rank: rankOf(msg)}
}

// relay fits an upstream's response into the client's size limit. A response that already fits, or
// that has a TSIG signature, is returned unchanged. Any other response is compressed and, if it is
// still too large, truncated, so that the client retries over TCP. relay does not restore the
// client's ID.
func (e *exchange) relay(r result) ([]byte, error) {
	limit := sizeLimit(e.query, e.network)
	if len(r.raw) <= limit || r.msg.IsTsig() != nil {
		return r.raw, nil
	}
	r.msg.Truncate(limit)
	return r.msg.Pack()
}
