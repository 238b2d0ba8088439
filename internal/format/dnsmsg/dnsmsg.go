// Package dnsmsg unpacks the DNS responses that a forwarder passes on, including those that package dns rejects.
package dnsmsg

import (
	"encoding/binary"
	"encoding/hex"

	"github.com/miekg/dns"
)

const (
	headerSize       = 12
	recordHeaderSize = 10 // type, class, TTL and length, after the name
)

// Unpack unpacks as much of a message as it can, and reports whether the message has everything that
// its header announces.
//
// A record whose data is invalid for its type is kept as a record of unknown type, because a forwarder
// must not discard a response for data that only the client needs to understand (RFC 5625, section 3).
func Unpack(raw []byte) (msg *dns.Msg, complete bool) {
	msg = new(dns.Msg)
	if len(raw) < headerSize {
		return msg, false
	}
	_ = msg.Unpack(raw[:headerSize]) // it accepts a bare header
	count := func(section int) uint16 { return binary.BigEndian.Uint16(raw[4+2*section:]) }
	offset := headerSize
	for range count(0) {
		name, end, err := dns.UnpackDomainName(raw, offset)
		if err != nil || end+4 > len(raw) {
			return msg, false
		}
		qtype, qclass := binary.BigEndian.Uint16(raw[end:]), binary.BigEndian.Uint16(raw[end+2:])
		msg.Question = append(msg.Question, dns.Question{Name: name, Qtype: qtype, Qclass: qclass})
		offset = end + 4
	}
	for i, records := range []*[]dns.RR{&msg.Answer, &msg.Ns, &msg.Extra} {
		for range count(1 + i) {
			rr, end := unpackRecord(raw, offset)
			if rr == nil { // some home routers announce additional records that they do not send
				return msg, records == &msg.Extra && offset == len(raw) && !msg.Truncated
			}
			if opt, is := rr.(*dns.OPT); is && records == &msg.Extra {
				msg.Rcode |= opt.ExtendedRcode()
			}
			*records = append(*records, rr)
			offset = end
		}
	}
	return msg, true
}

// unpackRecord returns the record at an offset of a message and its end, or nil if the record is incomplete.
func unpackRecord(raw []byte, offset int) (rr dns.RR, end int) {
	name, offset, err := dns.UnpackDomainName(raw, offset)
	if err != nil || offset+recordHeaderSize > len(raw) {
		return nil, 0
	}
	fixed, data := raw[offset:], offset+recordHeaderSize
	header := dns.RR_Header{
		Name: name, Rrtype: binary.BigEndian.Uint16(fixed), Class: binary.BigEndian.Uint16(fixed[2:]),
		Ttl: binary.BigEndian.Uint32(fixed[4:]), Rdlength: binary.BigEndian.Uint16(fixed[8:]),
	}
	end = data + int(header.Rdlength)
	if end > len(raw) {
		return nil, 0
	}
	rr, _, err = dns.UnpackRRWithHeader(header, raw[:end], data)
	switch {
	case err == nil:
		return rr, end
	case header.Rrtype == dns.TypeTSIG: // the library panics unless TSIG and OPT records have their own Go types
		return &dns.TSIG{Hdr: header, Algorithm: "."}, end
	case header.Rrtype == dns.TypeOPT: // the placeholder for the invalid options keeps the response out of the cache
		return &dns.OPT{Hdr: header, Option: []dns.EDNS0{&dns.EDNS0_LOCAL{Code: dns.EDNS0LOCALSTART}}}, end
	}
	return &dns.RFC3597{Hdr: header, Rdata: hex.EncodeToString(raw[data:end])}, end
}

// Parent returns a fully qualified name without its first label. The root is its own parent.
func Parent(name string) string {
	if start, isLast := dns.NextLabel(name, 0); !isLast {
		return name[start:]
	}
	return "."
}
