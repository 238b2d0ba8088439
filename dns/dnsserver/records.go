package dnsserver

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/base/dnsalias"
)

// This file answers from the records of a RecordZone.

// The types in this range occur only in queries and in the transport of messages (RFC 6895, section 3.1).
const firstMetaType, lastMetaType = 128, 255

// lookupRecords calls [RecordZone.Records] for a name in presentation format, if the client's zone has that method.
func (a *answerer) lookupRecords(name string) (texts []string, ok bool) {
	zone, has := a.records().(RecordZone)
	if !has {
		return nil, false
	}

	name = plain(name)
	if name == "" {
		return nil, false
	}
	return zone.Records(dnsalias.Canonical(name, a.domain))
}

// selectRecords parses the records of a name, and returns the records that a question asks for.
func (a *answerer) selectRecords(q dns.Question, name string, texts []string) ([]dns.RR, error) {
	var selected []dns.RR
	for _, text := range texts {
		// A client that uses the alias of the domain may be unable to resolve targets in the domain itself.
		origin := a.apexOf(name)
		rr, err := parseRecord(text, origin)
		if err != nil {
			return nil, fmt.Errorf("parse record %q: %w", text, err)
		}

		if target := targetOf(rr); target != nil {
			*target = a.withoutRepeatedDomain(*target, origin)
		}

		hdr := rr.Header()
		if q.Qtype == hdr.Rrtype || q.Qtype == dns.TypeANY {
			hdr.Name = q.Name
			hdr.Ttl = a.ttl
			selected = append(selected, rr)
		}
	}
	return selected, nil
}

// targetOf returns the field of a record that names a host, or nil for other types of records.
func targetOf(rr dns.RR) *string {
	switch rr := rr.(type) {
	case *dns.SRV:
		return &rr.Target
	case *dns.MX:
		return &rr.Mx
	case *dns.PTR:
		return &rr.Ptr
	case *dns.SVCB:
		return &rr.Target
	case *dns.HTTPS:
		return &rr.Target
	}
	return nil
}

// withoutRepeatedDomain corrects a target such as "web.weave.local", to which the parser has appended
// origin. Users omit the trailing dot, because it is optional in the names of a dns.Table.
func (a *answerer) withoutRepeatedDomain(target, origin string) string {
	written, appended := strings.CutSuffix(target, "."+origin)
	written += "."

	apex := a.apexOf(written)
	if !appended || apex == "" {
		return target
	}
	return written[:len(written)-len(apex)] + origin
}

// parseRecord parses the type and the data of one record. It appends origin to relative names.
func parseRecord(text, origin string) (dns.RR, error) {
	// The parser would also accept further lines with directives, and the empty records of dynamic updates.
	if strings.Contains(text, "\n") || len(strings.Fields(text)) < 2 {
		return nil, errors.New("want one line with a type and data")
	}

	parser := dns.NewZoneParser(strings.NewReader("@ 0 IN "+text+"\n"), origin, "")
	rr, ok := parser.Next()
	if !ok {
		return nil, cmp.Or(parser.Err(), errors.New("incomplete record"))
	}

	if kind := rr.Header().Rrtype; !isPlainData(kind) {
		return nil, fmt.Errorf("unsupported type %v", dns.Type(kind))
	}
	return rr, nil
}

// isPlainData reports whether a server can return the records of a type without any further processing.
func isPlainData(kind uint16) bool {
	switch kind {
	case dns.TypeA, dns.TypeAAAA, dns.TypeSOA, dns.TypeOPT: // the server makes these records itself
		return false
	case dns.TypeCNAME, dns.TypeDNAME, dns.TypeNS, dns.TypeDS: // aliases and delegations affect other queries
		return false
	}
	return kind < firstMetaType || kind > lastMetaType
}
