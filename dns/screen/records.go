package screen

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

const (
	headerSize  = 12
	fixedSize   = 10 // of a record: type, class, TTL and length
	maxName     = 255
	maxLabel    = 63
	pointerBits = 0xc0 // mark a compression pointer
	// maxChain limits the aliases that are followed in one response. Resolvers give up after about a dozen.
	maxChain = 32
)

// recordsOf returns the records that a cache may take from a packed response to a query for name. If the response
// is malformed, it returns the records before the fault.
//
// It runs for every response to every workload. It therefore reads the wire format itself, which takes a
// fraction of the time and the allocations of dns.Msg.Unpack.
func recordsOf(response []byte, name string) []Record {
	if name == "" || len(response) < headerSize || binary.BigEndian.Uint16(response[4:]) != 1 {
		return nil
	}
	r := reader{msg: response, next: headerSize, question: name}
	r.skipName()
	fields := r.take(4) // the type and the class
	answers, authorities, additional := r.uint16At(6), r.uint16At(8), r.uint16At(10)
	if fields == nil || answers == 0 {
		return nil
	}
	const typical = 8
	records := related(r.appendRecords(make([]Record, 0, min(answers, typical)), answers), name)
	// Clients use the additional section for the targets of records such as SRV. In a response with addresses, it
	// only describes the name servers.
	if qtype := binary.BigEndian.Uint16(fields); qtype == dns.TypeA || qtype == dns.TypeAAAA {
		return records
	}
	r.appendRecords(nil, authorities)
	return r.appendRecords(records, additional)
}

// related removes the records that no chain of aliases from name leads to.
func related(records []Record, name string) []Record {
	chain := append(make([]string, 0, maxChain), name)
	for i := 0; i < len(chain); i++ {
		for _, r := range records {
			if r.Target != "" && !r.Subtree && r.Name == chain[i] && len(chain) < maxChain && !slices.Contains(chain, r.Target) {
				chain = append(chain, r.Target)
			}
		}
	}
	return slices.DeleteFunc(records, func(r Record) bool {
		return !slices.ContainsFunc(chain, func(name string) bool { return name == r.Name || r.Subtree && strings.HasSuffix(name, "."+r.Name) })
	})
}

// A reader reads a packed message (RFC 1035, section 4.1).
type reader struct {
	msg      []byte
	next     int // beyond the end of msg after a fault
	question string

	// The name that was decoded last, and its offset. The target of an alias usually owns the next records.
	last   string
	lastAt int
}

func (r *reader) uint16At(offset int) int { return int(binary.BigEndian.Uint16(r.msg[offset:])) }

// take returns the next n bytes, or nil if the message is too short.
func (r *reader) take(n int) []byte {
	r.next += n
	if r.next > len(r.msg) {
		return nil
	}
	return r.msg[r.next-n : r.next]
}

func (r *reader) skipName() {
	for {
		length := r.take(1)
		switch {
		case length == nil || length[0] == 0:
			return
		case length[0] >= pointerBits:
			r.take(1)
			return
		}
		r.take(int(length[0]))
	}
}

// appendRecords reads count resource records, and appends their statements to list.
func (r *reader) appendRecords(list []Record, count int) []Record {
	for range count {
		owner := r.next
		r.skipName()
		fields := r.take(fixedSize)
		if fields == nil {
			break
		}
		start := r.next
		data := r.take(int(binary.BigEndian.Uint16(fields[8:])))
		if len(data) == 0 || binary.BigEndian.Uint16(fields[2:]) != dns.ClassINET {
			continue
		}
		record := Record{Name: r.nameAt(owner), TTL: time.Duration(validTTL(binary.BigEndian.Uint32(fields[4:]))) * time.Second}
		switch rtype := binary.BigEndian.Uint16(fields); {
		case record.Name == "":
		case rtype == dns.TypeA && len(data) == 4, rtype == dns.TypeAAAA && len(data) == 16:
			list = appendAddress(list, record, data)
		case rtype == dns.TypeCNAME, rtype == dns.TypeDNAME:
			record.Subtree = rtype == dns.TypeDNAME
			list = appendAlias(list, record, r.nameAt(start))
		case rtype == dns.TypeSVCB, rtype == dns.TypeHTTPS:
			list = r.appendService(list, record, start)
		}
	}
	return list
}

// appendService appends the target and the hints of the SVCB or HTTPS record whose data starts at an offset and has
// just been read (RFC 9460, section 2.2).
func (r *reader) appendService(list []Record, record Record, start int) []Record {
	data := reader{msg: r.msg[:r.next], next: start}
	if data.take(2) == nil { // the priority
		return list
	}
	list = appendAlias(list, record, r.nameAt(data.next))
	data.skipName()
	for fields := data.take(4); fields != nil; fields = data.take(4) {
		value, size := data.take(int(binary.BigEndian.Uint16(fields[2:]))), 0
		switch dns.SVCBKey(binary.BigEndian.Uint16(fields)) {
		case dns.SVCB_IPV4HINT:
			size = 4
		case dns.SVCB_IPV6HINT:
			size = 16
		default:
			continue
		}
		for ; len(value) >= size; value = value[size:] {
			list = appendAddress(list, record, value[:size])
		}
	}
	return list
}

func appendAddress(list []Record, r Record, addr []byte) []Record {
	r.Addr, _ = netip.AddrFromSlice(addr)
	return append(list, r)
}

func appendAlias(list []Record, r Record, target string) []Record {
	if target == "" || target == r.Name {
		return list
	}
	r.Target = target
	return append(list, r)
}

// nameAt returns the name at an offset in the form of Query.Name, or "" if the name has no such form or is malformed.
func (r *reader) nameAt(offset int) string {
	if offset+2 <= len(r.msg) && r.msg[offset] >= pointerBits {
		offset = r.uint16At(offset) &^ (pointerBits << 8)
	}
	if offset == headerSize {
		return r.question
	}
	if offset != r.lastAt {
		r.last, r.lastAt = r.decodeName(offset), offset
	}
	return r.last
}

func (r *reader) decodeName(offset int) string {
	name := make([]byte, 0, maxName)
	for range maxName { // pointers may form a loop
		if offset >= len(r.msg) {
			return ""
		}
		switch length := int(r.msg[offset]); {
		case length == 0:
			return string(name)
		case length >= pointerBits && offset+2 <= len(r.msg):
			offset = r.uint16At(offset) &^ (pointerBits << 8)
		case length > maxLabel || offset+1+length > len(r.msg) || len(name)+length+1 >= maxName:
			return ""
		default:
			label := r.msg[offset+1 : offset+1+length]
			if bytes.IndexByte(label, '.') >= 0 {
				return ""
			}
			name = append(appendLower(name, label), '.')
			offset += 1 + length
		}
	}
	return ""
}

// appendLower appends a label in lower case. Only ASCII letters have a case in DNS (RFC 4343).
func appendLower(name, label []byte) []byte {
	for _, c := range label {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		name = append(name, c)
	}
	return name
}
