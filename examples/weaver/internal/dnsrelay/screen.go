package dnsrelay

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	// claimTime is how long a name stays the overlay's after its last answer from there. A container that
	// is being replaced has no name for a while, and its clients must not reach an outside namesake meanwhile.
	claimTime = 10 * time.Minute
	// maxClaims limits the names that a relay remembers. A wildcard record has any number of names.
	maxClaims = 1024
)

// Overlay describes the overlay's names and addresses.
type Overlay struct {
	Domain  string        // with the trailing dot
	TTL     time.Duration // of the overlay's records; negative for zero
	InRange func(netip.Addr) bool
}

// OverlayOf returns the description of a daemon's overlay. The daemon must have DNS enabled.
func OverlayOf(s Daemon) Overlay {
	inRange := func(addr netip.Addr) bool {
		return s.Config().Range.Contains(addr) || s.Pools().Range6().Contains(addr)
	}
	return Overlay{Domain: s.Names().Domain(), TTL: s.Config().DNSTTL, InRange: inRange}
}

// Claim records that the overlay has answered for the name.
func (q *Query) Claim() { q.relay.claims.add(q.Name) }

// IsLocal reports whether a response comes from the records of the container's runtime, and not from an
// outside server to which the runtime has forwarded the query. Only the addresses can show that.
//
// Some resolvers respond to every name without dots with NOERROR and no records. An empty response to an A
// query therefore does not count. For other types it does, because a container commonly has no such records.
func (q *Query) IsLocal(response []byte) bool {
	var m dns.Msg
	if m.Unpack(response) != nil || m.Rcode != dns.RcodeSuccess {
		return false
	}
	addrs := addresses(m.Answer)
	if q.Type == dns.TypeA && len(addrs) == 0 {
		return false
	}
	return !q.relay.anyOutside(addrs)
}

// Screen adapts a response from a server that does not know the overlay. For a name of the overlay, it
// replaces outside addresses with NXDOMAIN. If the overlay may have a different answer at any moment, it
// lowers the TTLs to the overlay's TTL. Other responses, and nil, are returned unchanged.
func (q *Query) Screen(response []byte) []byte {
	var m dns.Msg
	if q.Name == "" || m.Unpack(response) != nil || m.IsTsig() != nil {
		return response
	}
	overlay, addrs := q.relay.cfg.Overlay, addresses(m.Answer)
	ours := q.InDomain() || q.relay.claims.has(q.Name)
	if ours && q.relay.anyOutside(addrs) {
		return q.reject(dns.RcodeNameError)
	}
	// Any name that does not exist can become the alias of a container.
	volatile := ours || q.Ambiguous() || m.Rcode == dns.RcodeNameError || slices.ContainsFunc(addrs, overlay.InRange)
	if !volatile {
		return response
	}
	limitTTLs(&m, uint32(max(0, overlay.TTL/time.Second)))
	m.Compress = true
	if q.Network == "udp" {
		m.Truncate(max(dns.MinMsgSize, len(response))) // the server may have compressed names better
	}
	screened, _ := m.Pack() // nil if a record is invalid
	return screened
}

func limitTTLs(m *dns.Msg, limit uint32) {
	for _, record := range slices.Concat(m.Answer, m.Ns) { // the TTL of an SOA record limits negative caching (RFC 2308)
		header := record.Header()
		header.Ttl = min(header.Ttl, limit)
	}
}

func addresses(records []dns.RR) (addrs []netip.Addr) {
	for _, record := range records {
		var ip []byte
		switch record := record.(type) {
		case *dns.A:
			ip = record.A
		case *dns.AAAA:
			ip = record.AAAA
		}
		if addr, ok := netip.AddrFromSlice(ip); ok {
			addrs = append(addrs, addr.Unmap())
		}
	}
	return addrs
}

// anyOutside reports whether an address is neither on the overlay nor in another network of the container.
func (r *Relay) anyOutside(addrs []netip.Addr) bool {
	subnets := sync.OnceValue(r.kernel.subnets)
	return slices.ContainsFunc(addrs, func(addr netip.Addr) bool {
		return !r.cfg.Overlay.InRange(addr) && !slices.ContainsFunc(subnets(), func(p netip.Prefix) bool { return p.Contains(addr) })
	})
}

// claims holds the names for which the overlay has recently answered. The zero value is ready for use.
type claims struct {
	mu   sync.Mutex
	last map[string]time.Time
}

func (c *claims) add(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last == nil {
		c.last = map[string]time.Time{}
	}
	if _, known := c.last[name]; !known && len(c.last) >= maxClaims {
		c.forgetOlderHalf()
	}
	c.last[name] = time.Now()
}

func (c *claims) forgetOlderHalf() {
	median := slices.SortedFunc(maps.Values(c.last), time.Time.Compare)[len(c.last)/2]
	maps.DeleteFunc(c.last, func(_ string, last time.Time) bool { return !last.After(median) })
}

func (c *claims) has(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	last, known := c.last[name]
	return known && time.Since(last) < claimTime
}
