package dnsserver

import (
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/internal/base/dnsalias"
)

// This file answers with the addresses of a name. A name may have far more addresses than fit into a
// response, so addresses are checked and turned into records only until the response is full.

// recordSize is the minimum size of an address record in a compressed response: a name pointer,
// type, class, TTL, length and IPv4 address.
const recordSize = 16

// maxRecords returns an upper bound for the address records in a response of limit bytes.
func maxRecords(limit int) int { return (limit - headerSize) / recordSize }

// An addressSet holds the addresses of a name that a client may see.
type addressSet struct {
	name       string
	candidates []netip.Addr                  // may include hidden addresses, but not only such addresses
	visible    func(string, netip.Addr) bool // see answerer.visible
}

func (s addressSet) empty() bool { return len(s.candidates) == 0 }

func (s addressSet) hides(addr netip.Addr) bool { return s.visible != nil && !s.visible(s.name, addr) }

// list returns all visible addresses.
func (s addressSet) list() []netip.Addr {
	return slices.DeleteFunc(slices.Clone(s.candidates), s.hides)
}

// lookup returns the addresses of a name in presentation format, and reports whether the name exists. A name
// whose addresses are all hidden does not exist.
func (a *answerer) lookup(name string) (addressSet, bool) {
	name = plain(name)
	if name == "" {
		return addressSet{}, false
	}

	name = dnsalias.Canonical(name, a.domain)
	addrs, ok := a.records().Lookup(name)
	set := addressSet{name: name, candidates: addrs, visible: a.visible}
	if a.visible == nil || set.empty() {
		return set, ok
	}

	for !set.empty() && set.hides(set.candidates[0]) {
		set.candidates = set.candidates[1:]
	}
	return set, !set.empty()
}

// addresses returns A or AAAA records for the addresses that match the query type, shuffled and
// without duplicates. It stops once there are more records than fit into limit bytes, so that finish
// still notices that the response is incomplete.
func (a *answerer) addresses(q dns.Question, set addressSet, limit int) []dns.RR {
	addrs := set.candidates
	swap := func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] }
	if a.shuffle != nil {
		a.shuffle(len(addrs), swap)
	}

	room := min(len(addrs), maxRecords(limit)+1)
	seen := make(map[netip.Addr]bool, room)
	records := make([]dns.RR, 0, room)
	for i := 0; i < len(addrs) && len(records) < room; i++ {
		// The default shuffle is Fisher-Yates, one step at a time, so that it ends with the response.
		if a.shuffle == nil {
			swap(i, i+rand.IntN(len(addrs)-i))
		}

		addr := addrs[i].Unmap()
		kind := dns.TypeAAAA
		if addr.Is4() {
			kind = dns.TypeA
		}
		wanted := q.Qtype == kind || q.Qtype == dns.TypeANY
		if !wanted || !addr.IsValid() || seen[addr] || set.hides(addrs[i]) {
			continue
		}
		seen[addr] = true

		hdr := dns.RR_Header{Name: q.Name, Rrtype: kind, Class: dns.ClassINET, Ttl: a.ttl}
		if kind == dns.TypeA {
			records = append(records, &dns.A{Hdr: hdr, A: addr.AsSlice()})
		} else {
			records = append(records, &dns.AAAA{Hdr: hdr, AAAA: addr.AsSlice()})
		}
	}
	return records
}
