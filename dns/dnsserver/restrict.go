package dnsserver

import (
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/dns/screen"
)

// admitFunc is the second result of Config.Restrict.
type admitFunc = func(addrs []netip.Addr, ttl time.Duration) error

// screenerOf returns what judges the queries for outside names, or nil. The zone of a node does so itself, because
// its access rules need more than Config.Restrict tells them.
func screenerOf(c Config) screen.Screener {
	if screener, is := c.Zone.(screen.Screener); is {
		return screener
	}
	if c.Restrict != nil {
		return restrictFunc(c.Restrict)
	}
	return nil
}

// restrictFunc turns Config.Restrict into a screen.Screener.
type restrictFunc func(client netip.Addr, name string) (forward bool, admit admitFunc)

func (restrict restrictFunc) Screen(q screen.Query) screen.Verdict {
	forward, admit := restrict(q.Client, q.Name)
	if !forward || admit == nil {
		return screen.Verdict{Denied: !forward}
	}
	return screen.Verdict{Restricted: true, Learn: func(records []screen.Record) error {
		var addrs []netip.Addr
		var ttl time.Duration
		for _, r := range records {
			if r.Addr.IsValid() {
				addrs, ttl = append(addrs, r.Addr), max(ttl, r.TTL)
			}
		}
		if len(addrs) == 0 {
			return nil
		}
		return admit(addrs, ttl)
	}}
}

// permit reports whether a query may be forwarded, and sets e.name and e.verdict.
func (s *Server) permit(e *exchange) (forward bool) {
	if s.screener == nil {
		return true
	}
	text := e.query.Question[0].Name
	e.name = plain(text)
	e.verdict = s.screener.Screen(screen.Query{Client: e.client, Name: e.name, Text: text, TCP: e.network == "tcp"})
	return !e.verdict.Denied
}

// deny returns the response to a query for a name that its client may not resolve. The error code is NXDOMAIN,
// because some clients skip their search domains after REFUSED.
func (s *Server) deny(e *exchange) []byte {
	s.counts.denied.Add(1)
	s.counts.restricted.Add(1)
	reply := newReply(e.query, dns.RcodeNameError)
	reply.Ns = []dns.RR{screen.DenialSOA(e.query.Question[0].Name)}
	finish(e.query, reply, dns.MinMsgSize)
	b, _ := reply.Pack() // an unpacked name can be packed
	return b
}
