package dnsserver

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"github.com/miekg/dns"
)

const (
	maxString = 255 // the maximum length of a character string (RFC 1035, section 3.3)
	// maxRecordData leaves room for the header, the question and EDNS in a message of 65535 bytes.
	maxRecordData = 65000

	// The types in this range occur only in queries and in the transport of messages (RFC 6895, section 3.1).
	firstMetaType, lastMetaType = 128, 255
)

// A Record is a DNS record of a [RecordZone]: a [CNAME], [MX], [PTR], [SRV], [TXT] or [RawRecord].
//
// A Target is a fully qualified name such as "web.weave.local" or "www.example.com". The trailing dot is
// optional, the domain is never appended, and there are no escape sequences. A single label without a
// trailing dot, such as "web", is invalid. A client that asks for a name in weave.internal gets the targets
// in weave.local under weave.internal too; see [Config.Domain].
type Record interface {
	rrtype() uint16
	// build validates the record and converts it. The result has the header hdr.
	build(hdr dns.RR_Header, target targetFunc) (dns.RR, error)
}

// A targetFunc validates the Target of a record, and converts it to presentation format.
type targetFunc func(name string) (string, error)

// A CNAME makes a name an alias of Target. It must be the only record of its name, and the domain
// itself cannot be an alias. Addresses that [Zone.Lookup] returns for an alias are not served, so an
// alias takes precedence over a wildcard. The package comment describes how aliases are resolved.
type CNAME struct {
	Target string
}

func (CNAME) rrtype() uint16 { return dns.TypeCNAME }

func (r CNAME) build(hdr dns.RR_Header, target targetFunc) (dns.RR, error) {
	if r.Target == "." {
		return nil, errors.New("the target of an alias must not be the root")
	}
	name, err := target(r.Target)
	return &dns.CNAME{Hdr: hdr, Target: name}, err
}

// An MX names a mail server. Senders prefer the lowest Preference.
type MX struct {
	Preference uint16
	Target     string
}

func (MX) rrtype() uint16 { return dns.TypeMX }

func (r MX) build(hdr dns.RR_Header, target targetFunc) (dns.RR, error) {
	name, err := target(r.Target)
	return &dns.MX{Hdr: hdr, Preference: r.Preference, Mx: name}, err
}

// A PTR points to another name, such as a service instance in DNS-SD (RFC 6763). Reverse lookups
// use [Zone.Reverse] instead.
type PTR struct {
	Target string
}

func (PTR) rrtype() uint16 { return dns.TypePTR }

func (r PTR) build(hdr dns.RR_Header, target targetFunc) (dns.RR, error) {
	name, err := target(r.Target)
	return &dns.PTR{Hdr: hdr, Ptr: name}, err
}

// An SRV names a host and a port of a service (RFC 2782). The Target "." means that the service is
// not available. If the client can see addresses of Target in the zone, the response lists them in its
// additional section, as far as there is room.
type SRV struct {
	Priority uint16
	Weight   uint16
	Port     uint16
	Target   string
}

func (SRV) rrtype() uint16 { return dns.TypeSRV }

func (r SRV) build(hdr dns.RR_Header, target targetFunc) (dns.RR, error) {
	name, err := target(r.Target)
	return &dns.SRV{Hdr: hdr, Priority: r.Priority, Weight: r.Weight, Port: r.Port, Target: name}, err
}

// A TXT is one record with one or more strings. The strings may contain any bytes, and are sent
// without interpreting quotes, backslashes or semicolons.
//
// DNS limits a string to 255 bytes. If a record consists of one longer string, such as a DKIM key,
// the server sends it in pieces, which clients such as [net.LookupTXT] concatenate. In a record with
// several strings, the boundaries have a meaning, so a longer string is invalid there.
type TXT []string

func (TXT) rrtype() uint16 { return dns.TypeTXT }

func (r TXT) build(hdr dns.RR_Header, _ targetFunc) (dns.RR, error) {
	if len(r) == 0 {
		return nil, errors.New(`no strings; use TXT{""} for an empty record`)
	}

	var data []byte
	for _, s := range r {
		if len(s) > maxString && len(r) > 1 {
			return nil, fmt.Errorf("string of %d bytes exceeds %d; put it into a record of its own", len(s), maxString)
		}
		if s == "" {
			data = append(data, 0)
		}
		for piece := range slices.Chunk([]byte(s), maxString) {
			data = append(data, byte(len(piece)))
			data = append(data, piece...)
		}
	}
	return opaque(hdr, data)
}

// A RawRecord is a record of any other type, such as CAA, HTTPS or SSHFP. The server sends Data
// unchanged. It rejects data that it cannot parse for a well-known type, but does not find every mistake.
//
// The server makes A, AAAA and SOA records itself, and does not support DNAME, DS and NS. A RawRecord
// with one of these types is invalid, and so is a RawRecord that could be written as another [Record].
type RawRecord struct {
	Type uint16 // the number that IANA has assigned, such as 257 for CAA
	Data []byte // the RDATA in wire format, without compressed names
}

func (r RawRecord) rrtype() uint16 { return r.Type }

func (r RawRecord) build(hdr dns.RR_Header, _ targetFunc) (dns.RR, error) {
	switch r.Type {
	case dns.TypeCNAME, dns.TypeMX, dns.TypePTR, dns.TypeSRV, dns.TypeTXT:
		return nil, fmt.Errorf("use dnsserver.%v instead of a RawRecord", dns.Type(r.Type))
	case dns.TypeA, dns.TypeAAAA:
		return nil, errors.New("return addresses from the Lookup method instead")
	case dns.TypeNone, dns.TypeSOA, dns.TypeOPT, dns.TypeDNAME, dns.TypeNS, dns.TypeDS:
		return nil, errors.New("unsupported type")
	}
	if r.Type >= firstMetaType && r.Type <= lastMetaType {
		return nil, errors.New("the type is not valid in a zone")
	}

	rr, err := opaque(hdr, r.Data)
	if err != nil {
		return nil, err
	}
	return rr, r.checkFormat()
}

// checkFormat returns an error if Data is malformed, because clients would discard the whole response.
func (r RawRecord) checkFormat() error {
	hdr := dns.RR_Header{Name: ".", Rrtype: r.Type, Rdlength: uint16(len(r.Data))}
	parsed, _, err := dns.UnpackRRWithHeader(hdr, r.Data, 0)
	if err != nil {
		return fmt.Errorf("malformed data: %w", err)
	}

	switch rr := parsed.(type) {
	case *dns.CAA:
		rr.Value = "" // any bytes are valid, but package dns does not pack backslashes unchanged
	case *dns.URI:
		rr.Target = "" // as for CAA
	case *dns.SVCB:
		rr.Target = cmp.Or(rr.Target, ".") // a missing name would be packed as nothing
	case *dns.HTTPS:
		rr.Target = cmp.Or(rr.Target, ".")
	}

	// The parser also accepts missing fields and compressed names, but neither survives a round trip.
	wire := make([]byte, dns.Len(parsed)+1)
	end, err := dns.PackRR(parsed, wire, 0, nil, false)
	if err != nil {
		return fmt.Errorf("malformed data: %w", err)
	}
	if !bytes.HasPrefix(r.Data, wire[len(hdr.Name)+recordHeaderSize:end]) {
		return errors.New("malformed data: a field is missing, or a name is compressed")
	}
	return nil
}

// opaque returns a record whose data is packed byte for byte. The types of package dns would
// interpret backslashes, and would overestimate the size of escaped data when a response is truncated.
func opaque(hdr dns.RR_Header, data []byte) (dns.RR, error) {
	if len(data) > maxRecordData {
		return nil, fmt.Errorf("data of %d bytes exceeds %d", len(data), maxRecordData)
	}
	return &dns.RFC3597{Hdr: hdr, Rdata: hex.EncodeToString(data)}, nil
}
