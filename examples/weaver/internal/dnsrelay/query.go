package dnsrelay

import (
	"context"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/dnsalias"
)

// A Query is a DNS query that a relay has intercepted.
type Query struct {
	Raw     []byte     // the message as the client sent it
	Network string     // "udp" or "tcp"
	Server  netip.Addr // where the client sent it
	// Name and Type are the question. Name is in lower case, with the trailing dot. It is empty unless the
	// message is a standard query with one question. The overlay's domain replaces its alias.
	Name string
	Type uint16

	msg   *dns.Msg
	relay *Relay
}

// parse returns nil if a message is not a query.
func (r *Relay) parse(raw []byte, network string, server netip.Addr) *Query {
	q := &Query{Raw: raw, Network: network, Server: server, msg: new(dns.Msg), relay: r}
	if q.msg.Unpack(raw) != nil || q.msg.Response {
		return nil
	}
	if q.msg.Opcode == dns.OpcodeQuery && len(q.msg.Question) == 1 {
		q.Name, q.Type = strings.ToLower(q.msg.Question[0].Name), q.msg.Question[0].Qtype
		q.Name = dnsalias.Canonical(q.Name, r.cfg.Overlay.Domain)
	}
	return q
}

// IsTransfer reports whether the query asks for a zone transfer.
func (q *Query) IsTransfer() bool { return q.Type == dns.TypeAXFR || q.Type == dns.TypeIXFR }

// InDomain reports whether the name is in the overlay's domain.
func (q *Query) InDomain() bool {
	return q.Name != "" && dns.IsSubDomain(q.relay.cfg.Overlay.Domain, q.Name)
}

// Ambiguous reports whether both the overlay and the container's runtime commonly have the answer. That is
// so for the addresses of a name without dots, and for the name of an address in the overlay's range.
func (q *Query) Ambiguous() bool {
	if q.Type == dns.TypeA || q.Type == dns.TypeAAAA {
		return dns.CountLabel(q.Name) == 1
	}
	return q.relay.cfg.Overlay.InRange(reversed(q.Name))
}

// Ask passes the query, unchanged, to each server in turn until a server responds. It returns
// a response with a complete header, or nil.
func (q *Query) Ask(ctx context.Context, servers ...netip.Addr) (response []byte) {
	for _, server := range servers {
		q.exchange(ctx, server, func(first []byte) bool {
			response = first
			return false
		})
		if response != nil {
			break
		}
	}
	return response
}

// exchange sends the query, and passes the responses to receive until it returns false or an error occurs.
func (q *Query) exchange(ctx context.Context, server netip.Addr, receive func([]byte) (more bool)) {
	dialing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := q.relay.kernel.dial(dialing, q.Network, netip.AddrPortFrom(server, overlayip.ResolverPort))
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	upstream := &dns.Conn{Conn: conn, UDPSize: maxDatagram}
	for more := send(upstream, q.Raw); more; {
		_ = conn.SetReadDeadline(time.Now().Add(timeout)) // fails only if closed, and then so does the read
		response, err := upstream.ReadMsgHeader(nil)
		more = err == nil && receive(response)
	}
}

// reject returns a response without records, or nil if the question is invalid.
func (q *Query) reject(rcode int) []byte {
	response := new(dns.Msg).SetRcode(q.msg, rcode)
	response.RecursionAvailable = true
	raw, _ := response.Pack()
	return raw
}

// Rcode returns the response code of a response. For nil, it returns SERVFAIL.
func Rcode(response []byte) int {
	if response == nil {
		return dns.RcodeServerFailure
	}
	return int(response[3] & 0xf)
}

// reversed returns the address that the name of a reverse lookup stands for, or zero.
func reversed(name string) (addr netip.Addr) {
	labels := strings.Split(strings.TrimSuffix(name, "."), ".")
	slices.Reverse(labels)
	switch {
	case len(labels) == 2+4 && labels[0] == "arpa" && labels[1] == "in-addr":
		addr, _ = netip.ParseAddr(strings.Join(labels[2:], "."))
	case len(labels) == 2+32 && labels[0] == "arpa" && labels[1] == "ip6":
		if bytes, err := hex.DecodeString(strings.Join(labels[2:], "")); err == nil {
			addr, _ = netip.AddrFromSlice(bytes)
		}
	}
	return addr
}
