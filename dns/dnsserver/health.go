package dnsserver

import (
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	maxMisses  = 3           // consecutive unanswered queries after which an upstream may be down
	downFor    = time.Minute // how long an upstream stays down after its last miss
	maxServers = 64          // bounds the maps; real configurations have far fewer upstreams
	// probeName is a name that a resolver answers without asking other servers (RFC 6761, section 6.3).
	probeName = "localhost."
)

// health tracks which upstreams are down, so that they are tried last and do not delay every query.
//
// Unanswered queries prove little, because a working upstream is also silent about a domain whose own
// servers are down, and clients choose the domains. An upstream is therefore down only if it has
// also failed to answer a probe. Any response ends the suspicion.
//
// The zero value is ready for use. It is safe for concurrent use.
type health struct {
	mu       sync.Mutex
	suspects map[netip.AddrPort]*suspect
	tcpOnly  map[netip.AddrPort]bool // the last response to a UDP query came from the retry over TCP
}

// A suspect is an upstream that has left queries unanswered since its last response.
type suspect struct {
	misses       int
	last         time.Time // of the last miss
	probing      bool
	unresponsive bool // a probe has failed
}

func (s *suspect) failing() bool { return s != nil && s.misses >= maxMisses && s.unresponsive }

// missed records that an upstream has failed or has not responded in time, and probes the upstream.
func (f *forwarder) missed(server netip.AddrPort, now time.Time) {
	s, probe := f.health.missed(server, now)
	if !probe {
		return
	}
	query := &dns.Msg{Question: []dns.Question{{Name: probeName, Qtype: dns.TypeA, Qclass: dns.ClassINET}}}
	raw, _ := query.Pack() // the name is valid
	e := &exchange{network: "udp", raw: raw, query: query, servers: []netip.AddrPort{server}, probe: true}
	e.tenant.network = "(probes)" // so that no network's queries can delay the retry over TCP
	f.background(e, func(r result) { f.health.probed(s, r.err == nil) })
}

// missed counts a miss. If probe is true, the caller must probe the upstream and then call probed.
func (h *health) missed(server netip.AddrPort, now time.Time) (s *suspect, probe bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.suspects == nil || len(h.suspects) >= maxServers {
		h.suspects = map[netip.AddrPort]*suspect{}
	}
	if h.suspects[server] == nil {
		h.suspects[server] = new(suspect)
	}
	s = h.suspects[server]
	s.misses++
	s.last = now
	probe = !s.probing
	s.probing = true
	return s, probe
}

// probed records the result of a probe. It has no effect if the upstream has responded since the miss.
func (h *health) probed(s *suspect, responded bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s.probing, s.unresponsive = false, !responded
}

// answered records that an upstream has responded, whatever the response code.
func (h *health) answered(server netip.AddrPort) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.suspects, server)
}

// asked records that a query is being sent to an upstream. If the upstream was down and downFor has
// elapsed, this query tests whether it has recovered. The upstream is marked as down again until it
// responds, so that only this query is delayed if it is still down.
func (h *health) asked(server netip.AddrPort, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.suspects[server]; s.failing() && now.Sub(s.last) >= downFor {
		s.last = now
	}
}

// isDown reports whether an upstream is down.
func (h *health) isDown(server netip.AddrPort, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.suspects[server]
	return s.failing() && now.Sub(s.last) < downFor
}

// setBlocksUDP records whether a UDP query to an upstream had to be retried over TCP.
func (h *health) setBlocksUDP(server netip.AddrPort, blocks bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !blocks {
		delete(h.tcpOnly, server)
		return
	}
	if h.tcpOnly == nil || len(h.tcpOnly) >= maxServers {
		h.tcpOnly = map[netip.AddrPort]bool{}
	}
	h.tcpOnly[server] = true
}

// blocksUDP reports whether an upstream seems to be reachable only over TCP.
func (h *health) blocksUDP(server netip.AddrPort) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tcpOnly[server]
}
