package dnsserver

import (
	"bytes"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/base/dnsalias"
)

const (
	headerSize   = 12
	ednsSize     = 1232 // the advertised UDP payload size; larger datagrams risk fragmentation and loss
	maxDatagram  = 4096 // the size limit for UDP datagrams from and to clients
	maxName      = 255  // the maximum length of a name in wire form
	reverseTree  = "in-addr.arpa."
	reverseTree6 = "ip6.arpa."
)

// answerer answers queries from a zone. It does no I/O.
type answerer struct {
	zone    Zone
	view    Zone                             // the client's part of zone; nil means all of it
	visible func(string, netip.Addr) bool    // see SharedZone; nil means all addresses
	partial bool                             // see Config.Partial
	yield   func([]netip.Addr) bool          // see Config.Yield
	domain  string                           // in presentation format and lower case, with trailing dot
	ttl     uint32                           // seconds
	ranges  []netip.Prefix                   // see Config.Ranges
	shuffle func(n int, swap func(i, j int)) // see Config.Shuffle; may be nil
	invalid func(name string, err error)     // reports an invalid record of a RecordZone
}

// sizeLimit returns the maximum size in bytes of the response to a query that arrived over network,
// which is "udp" or "tcp".
func sizeLimit(query *dns.Msg, network string) int {
	if network == "tcp" {
		return dns.MaxMsgSize // the EDNS payload size applies only to UDP
	}
	if opt := query.IsEdns0(); opt != nil {
		return min(maxDatagram, max(dns.MinMsgSize, int(opt.UDPSize())))
	}
	return dns.MinMsgSize
}

// canonical is like presentation, but also converts the name to lower case.
func canonical(name string) string { return strings.ToLower(presentation(name)) }

// presentation converts an unescaped name, as a Zone uses it, to presentation format, in which special
// and non-ASCII bytes are escaped. It returns "" if the name is not valid in DNS.
func presentation(name string) string {
	var wire [maxName]byte
	if _, err := dns.PackDomainName(dns.Fqdn(escape(name)), wire[:], 0, nil, false); err != nil {
		return ""
	}
	name, _, _ = dns.UnpackDomainName(wire[:], 0) // a packed name can be unpacked
	return name
}

// escape escapes the backslashes of a Zone's name.
func escape(name string) string { return strings.ReplaceAll(name, `\`, `\\`) }

// plain converts a name in presentation format to the form that Zone.Lookup expects: unescaped and
// in lower case. It returns "" for the root, for an invalid name, and if a label contains a dot,
// which that form cannot represent.
func plain(name string) string {
	if _, valid := dns.IsDomainName(name); valid && len(name) < maxName && name != "." && !strings.Contains(name, `\`) {
		return strings.ToLower(name) // without escapes, a name has only ASCII characters
	}
	var wire [maxName]byte
	if _, err := dns.PackDomainName(name, wire[:], 0, nil, false); err != nil {
		return ""
	}
	lower(wire[:])
	out := make([]byte, 0, len(name))
	for rest := wire[:]; rest[0] > 0; rest = rest[1+rest[0]:] {
		label := rest[1 : 1+rest[0]]
		if bytes.IndexByte(label, '.') >= 0 {
			return ""
		}
		out = append(append(out, label...), '.')
	}
	return string(out)
}

// isWithin reports whether a name is the domain or a subdomain. Both are in presentation format.
// Unlike dns.IsSubDomain, it does not allocate.
func isWithin(domain, name string) bool {
	for start, end := 0, false; !end; start, end = dns.NextLabel(name, start) {
		if len(name)-start <= len(domain) {
			return strings.EqualFold(name[start:], domain)
		}
	}
	return false
}

// lower converts a name in wire form to lower case, in place (RFC 4343). It need not skip the
// length bytes, because they are at most 63 and 'A' is 65.
func lower(wire []byte) {
	for i, c := range wire {
		wire[i] = toLower(c)
	}
}

// answer returns the response to a query, truncated to limit bytes, or nil if the query must be
// forwarded. If rest is not nil, the response has only aliases and is not finished; see resolve.
func (a *answerer) answer(query *dns.Msg, limit int) (reply, rest *dns.Msg) {
	if len(query.Question) == 0 {
		return newReply(query, dns.RcodeServerFailure), nil
	}
	name := query.Question[0].Name
	isDS := query.Question[0].Qtype == dns.TypeDS
	switch {
	case query.Opcode != dns.OpcodeQuery:
		reply = newReply(query, dns.RcodeNotImplemented)
	case len(query.Question) > 1, countOPT(query) > 1: // RFC 9619; RFC 6891, section 6.1.1
		reply = newReply(query, dns.RcodeFormatError)
	case a.apexOf(name) != "" && (!isDS || a.isAlias(name)):
		reply, rest = a.resolve(query, name, limit)
	case !isDS && isReverse(name):
		reply = a.reverse(query)
	case !isDS && (dns.CountLabel(name) == 1 || a.partial && a.hasRelative(name)):
		reply, rest = a.resolve(query, name+a.domain, limit)
	}
	if reply != nil && rest == nil {
		finish(query, reply, limit)
	}
	return reply, rest
}

// isReverse reports whether a name is below in-addr.arpa or ip6.arpa.
func isReverse(name string) bool { return isWithin(reverseTree, name) || isWithin(reverseTree6, name) }

// apexOf returns the domain or its alias, whichever contains a name. It returns "" for other names.
func (a *answerer) apexOf(name string) string {
	if isWithin(a.domain, name) {
		return a.domain
	}
	if alias := dnsalias.Of(a.domain); alias != "" && isWithin(alias, name) {
		return alias
	}
	return ""
}

// hasRelative reports whether the zone has a name such as "db.eu." below its domain. Wildcards do not
// count, because they could match any name on the Internet.
func (a *answerer) hasRelative(name string) bool {
	resolves := func(name string) bool {
		addrs, _ := a.lookup(name)
		return !addrs.empty() || a.isAlias(name)
	}
	if name == "." || !resolves(name+a.domain) {
		return false
	}
	_, parent, _ := strings.Cut(name, ".")
	return !resolves("*." + parent + a.domain)
}

// newReply returns a response without records. It sets the AA flag only if rcode is NOERROR.
func newReply(query *dns.Msg, rcode int) *dns.Msg {
	reply := &dns.Msg{MsgHdr: dns.MsgHdr{
		Id:                 query.Id,
		Response:           true,
		Opcode:             query.Opcode,
		Authoritative:      rcode == dns.RcodeSuccess,
		RecursionDesired:   query.RecursionDesired,
		RecursionAvailable: len(query.Question) > 0,
		CheckingDisabled:   query.CheckingDisabled,
		Rcode:              rcode,
	}}
	if len(query.Question) > 0 {
		reply.Question = query.Question[:1]
	}
	return reply
}

func countOPT(query *dns.Msg) (n int) {
	for _, rr := range query.Extra {
		if rr.Header().Rrtype == dns.TypeOPT {
			n++
		}
	}
	return n
}

// unknownEDNS reports whether a query has an unknown version of EDNS (RFC 6891, section 6.1.3).
func unknownEDNS(query *dns.Msg) bool {
	opt := query.IsEdns0()
	return opt != nil && opt.Version() != 0
}

// local answers a query from the zone, or returns nil if the query must be forwarded. name is the
// queried name, with the domain appended if the client omitted it. The caller must truncate the response
// to limit bytes, because it may lack the addresses that do not fit.
//
// A single label may also be a top-level domain. If the zone does not have such a name, A and AAAA
// queries get NXDOMAIN, and all other types are forwarded.
func (a *answerer) local(query *dns.Msg, name string, limit int) *dns.Msg {
	q := query.Question[0]
	apex := len(name) == len(a.apexOf(name)) // name is within the domain, so comparing lengths suffices
	addrs, ok := a.lookup(name)
	wantsAddress := q.Qtype == dns.TypeA || q.Qtype == dns.TypeAAAA
	wantsAll := q.Qtype == dns.TypeANY

	// An address query needs the other records only to tell whether a name without addresses exists.
	var others []Record
	if !wantsAddress || addrs.empty() {
		var exists bool
		others, exists = a.lookupRecords(name)
		ok = ok || exists || len(others) > 0
	}

	switch {
	case !ok && !wantsAddress && name != q.Name, a.partial && addrs.empty() && len(others) == 0:
		return nil
	case a.yields(q, name, addrs):
		return nil
	case unknownEDNS(query):
		return newReply(query, dns.RcodeBadVers)
	case !ok && !apex && !a.ready():
		return newReply(query, dns.RcodeServerFailure)
	case !ok && !apex:
		return a.negative(newReply(query, dns.RcodeNameError))
	}
	reply := newReply(query, dns.RcodeSuccess)
	if wantsAddress || wantsAll {
		reply.Answer = a.addresses(q, addrs, limit)
	}

	// An address query selects none of these records, but an empty answer would hide an invalid record.
	records, err := a.selectRecords(q, name, others)
	if err != nil {
		a.invalid(name, err)
		return newReply(query, dns.RcodeServerFailure)
	}
	reply.Answer = append(reply.Answer, records...)
	reply.Extra = a.targetAddresses(records, limit)

	if apex && (wantsAll || q.Qtype == dns.TypeSOA) {
		reply.Answer = append(reply.Answer, a.soa(q.Name))
	}
	if len(reply.Answer) == 0 {
		return a.negative(reply)
	}
	return reply
}

// yields reports whether the upstreams take precedence over the addresses of a name; see Config.Yield.
func (a *answerer) yields(q dns.Question, name string, addrs addressSet) bool {
	return name != q.Name && !addrs.empty() && a.yield != nil && a.yield(addrs.list())
}

func (a *answerer) ready() bool {
	z, may := a.zone.(ReadyZone)
	return !may || z.Ready()
}

func (a *answerer) lookupReverse(addr netip.Addr) (string, bool) {
	name, ok := a.records().Reverse(addr)
	if ok && a.visible != nil && !a.visible(name, addr) {
		return "", false
	}
	return name, ok
}

func (a *answerer) records() Zone {
	if a.view != nil {
		return a.view
	}
	return a.zone
}

// negative adds the SOA record that lets clients cache a negative response (RFC 2308). The SOA must
// belong to the zone of the queried name, so it is left out if the query omitted the domain.
func (a *answerer) negative(reply *dns.Msg) *dns.Msg {
	if apex := a.apexOf(reply.Question[0].Name); apex != "" {
		reply.Ns = []dns.RR{a.soa(apex)}
	}
	return reply
}

// soa returns the SOA record. The zone has no primary server, since all peers are equal.
func (a *answerer) soa(name string) dns.RR {
	return &dns.SOA{
		Hdr:     dns.RR_Header{Name: name, Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: a.ttl},
		Ns:      "ns." + a.domain,
		Mbox:    "hostmaster." + a.domain,
		Serial:  1,
		Refresh: 3600,
		Retry:   600,
		Expire:  86400,
		Minttl:  a.ttl,
	}
}

// reverse answers a query below in-addr.arpa or ip6.arpa, or returns nil if the query must be
// forwarded.
func (a *answerer) reverse(query *dns.Msg) *dns.Msg {
	q := query.Question[0]
	addr, ok := addrOf(q.Name)
	if !ok {
		return nil
	}
	name, ok := a.lookupReverse(addr)
	switch {
	case !ok && (a.partial || !a.inRange(addr)):
		return nil
	case unknownEDNS(query):
		return newReply(query, dns.RcodeBadVers)
	case !ok && !a.ready():
		return newReply(query, dns.RcodeServerFailure)
	case !ok:
		return newReply(query, dns.RcodeNameError)
	}
	reply := newReply(query, dns.RcodeSuccess)
	if q.Qtype == dns.TypePTR || q.Qtype == dns.TypeANY {
		hdr := dns.RR_Header{Name: q.Name, Rrtype: dns.TypePTR, Class: dns.ClassINET, Ttl: a.ttl}
		reply.Answer = []dns.RR{&dns.PTR{Hdr: hdr, Ptr: escape(name)}}
	}
	return reply
}

// inRange reports whether the zone is authoritative for an address.
func (a *answerer) inRange(addr netip.Addr) bool {
	z, knows := a.zone.(AuthoritativeZone)
	return knows && z.Authoritative(addr) || slices.ContainsFunc(a.ranges, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// addrOf parses the address in a reverse lookup name. The labels are in reverse order: four decimal
// octets below in-addr.arpa, or 32 hexadecimal digits below ip6.arpa (RFC 3596, section 2.5).
func addrOf(name string) (netip.Addr, bool) {
	labels := dns.SplitDomainName(name)
	if isWithin(reverseTree6, name) {
		digits := labels[:len(labels)-2]
		slices.Reverse(digits)
		b, err := hex.DecodeString(strings.Join(digits, ""))
		addr, _ := netip.AddrFromSlice(b)
		return addr, err == nil && len(digits) == 32 && addr.Is6() && !addr.Is4In6()
	}
	if len(labels) != 6 {
		return netip.Addr{}, false
	}
	addr, err := netip.ParseAddr(labels[3] + "." + labels[2] + "." + labels[1] + "." + labels[0])
	return addr, err == nil && addr.Is4()
}

// packMessage packs a finished message. The result is SERVFAIL if a record cannot be packed, for example because
// the zone has returned a name that is not valid in DNS.
func packMessage(reply *dns.Msg) []byte {
	msg, err := reply.Pack()
	if err == nil {
		return msg
	}

	reply.Rcode = dns.RcodeServerFailure
	reply.Authoritative = false
	reply.Answer, reply.Ns = nil, nil
	reply.Extra = slices.DeleteFunc(reply.Extra, func(rr dns.RR) bool { return rr.Header().Rrtype != dns.TypeOPT })
	msg, _ = reply.Pack() // an unpacked question can be packed
	return msg
}

// malformed returns a FORMERR response for a query that cannot be parsed. It copies only the ID.
func malformed(raw []byte) []byte {
	return append(raw[:2:2], 0x80, dns.RcodeFormatError, 0, 0, 0, 0, 0, 0, 0, 0)
}

// failure returns a packed response that has the given error code and no answer records.
func failure(query *dns.Msg, rcode int) []byte {
	reply := newReply(query, rcode)
	finish(query, reply, dns.MinMsgSize)
	b, _ := reply.Pack() // an unpacked question can be packed
	return b
}
