package dnsserver

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

var (
	upstreamA, upstreamB = netip.MustParseAddrPort("192.0.2.53:53"), netip.MustParseAddrPort("192.0.2.54:53")
	clientA, clientB     = netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")
)

// A cacheRig is a server whose upstreams are pipes, so that it works with the clock of testing/synctest.
type cacheRig struct {
	*Server
	t       testing.TB
	network string
	client  netip.Addr
	servers []netip.AddrPort
	// respond edits the upstream's response, which starts with one address and a TTL of 30 seconds.
	respond func(upstream netip.AddrPort, query, response *dns.Msg)
	asked   atomic.Int32
}

func newCacheRig(t testing.TB, c Config) *cacheRig {
	r := &cacheRig{t: t, network: "udp", client: clientA, servers: []netip.AddrPort{upstreamA}}
	r.respond = func(netip.AddrPort, *dns.Msg, *dns.Msg) {}
	if c.Zone == nil {
		c.Zone = fixed{}
	}
	c.Addresses = func() ([]netip.AddrPort, error) { return nil, nil }
	c.Upstreams = func() []netip.AddrPort { return r.servers }
	c.Dial = func(_ context.Context, network, address string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		go r.serve(theirs, network, netip.MustParseAddrPort(address))
		return ours, nil
	}
	var err error
	r.Server, err = New(c)
	require.NoError(t, err)
	t.Cleanup(r.forward.close)
	return r
}

func (r *cacheRig) serve(conn net.Conn, network string, upstream netip.AddrPort) {
	defer conn.Close()
	raw := make([]byte, maxDatagram)
	if network == "tcp" {
		raw, _ = readMessage(conn)
	} else {
		n, _ := conn.Read(raw)
		raw = raw[:n]
	}
	query := new(dns.Msg)
	if query.Unpack(raw) != nil {
		return
	}
	r.asked.Add(1)
	response := new(dns.Msg).SetReply(query)
	response.Answer = records(query.Question[0].Name + " 30 A 192.0.2.1")
	if opt := query.IsEdns0(); opt != nil {
		response.SetEdns0(ednsSize, opt.Do())
	}
	r.respond(upstream, query, response)
	raw, _ = response.Pack()
	if network == "tcp" {
		_ = writeMessage(conn, raw)
	} else {
		_, _ = conn.Write(raw)
	}
}

// ask returns the response to a query with a new ID.
func (r *cacheRig) ask(query *dns.Msg) *dns.Msg {
	query.Id = dns.Id()
	raw, err := query.Pack()
	require.NoError(r.t, err)
	raw = r.query(r.t.Context(), raw, r.network, r.client)
	response := new(dns.Msg)
	require.NoError(r.t, response.Unpack(raw))
	require.Equal(r.t, query.Id, response.Id)
	return response
}

// forwards sends a query, and reports whether it has reached an upstream.
func (r *cacheRig) forwards(query *dns.Msg) bool {
	before := r.asked.Load()
	r.ask(query)
	return r.asked.Load() > before
}

func www() *dns.Msg { return question("www.example.com.", dns.TypeA) }

func records(lines ...string) (list []dns.RR) {
	for _, line := range lines {
		rr, err := dns.NewRR(line)
		if err != nil {
			panic(err)
		}
		list = append(list, rr)
	}
	return list
}

// withOption adds an EDNS option to a message.
func withOption(m *dns.Msg, o dns.EDNS0) *dns.Msg {
	if m.IsEdns0() == nil {
		m.SetEdns0(ednsSize, false)
	}
	m.IsEdns0().Option = append(m.IsEdns0().Option, o)
	return m
}

func cookie(hex string) dns.EDNS0 { return &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: hex} }
