package dnsserver

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/base/dnsalias"
)

// This file answers from the records of a RecordZone.

// lookupRecords calls [RecordZone.Records] for a name in presentation format, if the client's zone has that method.
func (a *answerer) lookupRecords(name string) (records []Record, ok bool) {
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

// selectRecords validates all records of a name, and returns the records that a question asks for.
func (a *answerer) selectRecords(q dns.Question, name string, records []Record) ([]dns.RR, error) {
	apex := a.apexOf(name)
	target := func(target string) (string, error) { return a.targetName(target, apex) }

	var selected []dns.RR
	for i, r := range records {
		if r == nil {
			return nil, fmt.Errorf("record %d is nil", i)
		}

		hdr := dns.RR_Header{Name: q.Name, Rrtype: r.rrtype(), Class: dns.ClassINET, Ttl: a.ttl}
		rr, err := r.build(hdr, target)
		if err != nil {
			return nil, fmt.Errorf("record %d (%v): %w", i, dns.Type(hdr.Rrtype), err)
		}

		if q.Qtype == hdr.Rrtype || q.Qtype == dns.TypeANY {
			selected = append(selected, rr)
		}
	}
	return selected, nil
}

// targetName converts the Target of a record to presentation format. apex is the domain or its alias,
// whichever the client has used.
func (a *answerer) targetName(target, apex string) (string, error) {
	if target == "" {
		return "", errors.New("the target is empty")
	}
	if _, err := netip.ParseAddr(target); err == nil {
		return "", fmt.Errorf("target %q is an address; give the address a name, and use that", target)
	}
	if !strings.Contains(target, ".") {
		return "", fmt.Errorf("target %q has no domain; write %q", target, target+"."+a.domain)
	}

	// A client that uses the alias of the domain may be unable to resolve targets in the domain itself.
	name := presentation(target)
	if own := a.apexOf(name); own != "" && own != apex {
		name = name[:len(name)-len(own)] + apex
	}

	var wire [maxName]byte
	if _, err := dns.PackDomainName(name, wire[:], 0, nil, false); err != nil || name == "" {
		return "", fmt.Errorf("target %q has an empty label, or is too long", target)
	}
	return name, nil
}

// targetAddresses returns the additional section for an answer: the addresses that the client can see
// for the targets of its SRV records (RFC 2782). The records of a target are adjacent.
func (a *answerer) targetAddresses(answer []dns.RR, limit int) (additional []dns.RR) {
	seen := map[string]bool{}
	for _, rr := range answer {
		srv, isSRV := rr.(*dns.SRV)
		if !isSRV || a.apexOf(srv.Target) == "" {
			continue
		}

		key := strings.ToLower(srv.Target)
		if seen[key] || a.isAlias(srv.Target) {
			continue
		}
		seen[key] = true

		addrs, _ := a.lookup(srv.Target)
		additional = append(additional, a.addresses(dns.Question{Name: srv.Target, Qtype: dns.TypeANY}, addrs, limit)...)
		if len(additional) > maxRecords(limit) {
			break
		}
	}
	return additional
}

// finish adds EDNS if the query has it, and truncates the reply to the limit. The additional section
// is dropped first, and without the TC flag, because the client does not need it (RFC 2181, section 9).
func finish(query, reply *dns.Msg, limit int) {
	wasTruncated := reply.Truncated
	required := len(reply.Answer) + len(reply.Ns)
	additional := slices.Clone(reply.Extra)

	if opt := query.IsEdns0(); opt != nil {
		reply.SetEdns0(ednsSize, opt.Do())
	}
	reply.Truncate(limit)
	reply.Truncated = wasTruncated || len(reply.Answer)+len(reply.Ns) < required

	// A client would take some of a name's addresses for all of them.
	kept := len(reply.Extra) - countOPT(reply)
	if kept < len(additional) {
		incomplete := additional[kept].Header().Name
		reply.Extra = slices.DeleteFunc(reply.Extra, func(rr dns.RR) bool { return rr.Header().Name == incomplete })
	}
}
