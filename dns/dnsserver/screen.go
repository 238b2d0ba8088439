package dnsserver

import (
	"github.com/miekg/dns"

	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/internal/format/dnsmsg"
)

// permit reports whether a query may be forwarded, and sets e.name and e.verdict.
func (s *Server) permit(e *exchange) (forward bool) {
	if s.screen == nil {
		return true
	}
	text := e.query.Question[0].Name
	e.name = plain(text)
	e.verdict = s.screen(screen.Query{Client: e.client, Name: e.name, Text: text, TCP: e.network == "tcp"})
	return !e.verdict.Denied
}

// deny returns the response to a query for a name that its client may not resolve. The error code is NXDOMAIN,
// because some clients skip their search domains after REFUSED.
func (s *Server) deny(e *exchange) []byte {
	s.counts.denied.Add(1)
	s.counts.restricted.Add(1)
	reply := newReply(e.query, dns.RcodeNameError)
	reply.Ns = []dns.RR{denialSOA(e.query.Question[0].Name)}
	finish(e.query, reply, dns.MinMsgSize)
	b, _ := reply.Pack() // an unpacked name can be packed
	return e.forClient(b)
}

// denialSOA returns the SOA record for the NXDOMAIN response to a denied name. Its TTL of zero forbids caching, so
// the name resolves as soon as the client may ask for it. Without the record, some caches choose a TTL themselves.
func denialSOA(name string) dns.RR {
	return &dns.SOA{Hdr: dns.RR_Header{Name: dnsmsg.Parent(name), Rrtype: dns.TypeSOA, Class: dns.ClassINET}, Ns: ".", Mbox: "."}
}
