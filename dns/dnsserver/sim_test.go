package dnsserver

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/dnsmsg"
)

// A simRig is a server for testing/synctest with two upstreams. The first upstream is scripted, and the
// second upstream is a public resolver that does not know the first upstream's names. Both are silent
// about the domain "down".
type simRig struct {
	*Server
	t *testing.T

	mu   sync.Mutex
	open map[string]int // sockets to upstreams, by transport
}

// A script returns an upstream's response, or nil for silence.
type script func(network string, query *dns.Msg) []byte

// member returns the address of a workload. Addresses that differ only in the interface belong to one workload.
func member(network, workload, iface int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(network), byte(workload), byte(iface)})
}

func tenantByAddress(client netip.Addr) (network, workload string) {
	b := client.As4()
	return fmt.Sprint("n", b[1]), fmt.Sprint("w", b[2])
}

func newSimRig(t *testing.T, c Config, first script) *simRig {
	r := &simRig{t: t, open: map[string]int{}}
	public := func(_ string, query *dns.Msg) []byte { return pack(new(dns.Msg).SetRcode(query, dns.RcodeNameError)) }
	scripts := map[string]script{upstreamA.String(): first, upstreamB.String(): public}
	if c.Zone == nil {
		c.Zone = fixed{}
	}
	c.Addresses = func() ([]netip.AddrPort, error) { return nil, nil }
	c.Upstreams, c.Tenant = upstreams(upstreamA, upstreamB), tenantByAddress
	c.Dial = func(_ context.Context, network, address string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		go r.serve(theirs, network, scripts[address])
		return ours, nil
	}
	var err error
	r.Server, err = New(c)
	require.NoError(t, err)
	t.Cleanup(r.forward.close)
	return r
}

func (r *simRig) count(network string, change int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open[network] += change
}

func readQuery(conn net.Conn, network string) ([]byte, error) {
	if network == "tcp" {
		return readMessage(conn)
	}
	raw := make([]byte, dns.MinMsgSize)
	n, err := conn.Read(raw)
	return raw[:n], err
}

func (r *simRig) serve(conn net.Conn, network string, respond script) {
	r.count(network, 1)
	defer r.count(network, -1)
	raw, err := readQuery(conn, network)
	if err != nil { // the server has given up on this attempt
		return
	}
	var response []byte
	if query := new(dns.Msg); query.Unpack(raw) == nil && !strings.HasSuffix(query.Question[0].Name, ".down.") {
		response = respond(network, query)
	}
	switch {
	case response == nil:
	case network == "tcp":
		_ = writeMessage(conn, response)
	default:
		go func() { _, _ = conn.Write(response) }() // a pipe blocks if the reader's buffer is too short
	}
	_, _ = io.Copy(io.Discard, conn)
}

// ask returns the response to a query, or nil if the query is dropped.
func (r *simRig) ask(client netip.Addr, network string, query *dns.Msg) *dns.Msg {
	raw := r.query(r.t.Context(), pack(query), network, client)
	if raw == nil {
		return nil
	}
	require.LessOrEqual(r.t, len(raw), sizeLimit(query, network))
	require.True(r.t, eachRecord(raw, func(record) {}), "the response has a question, and is complete")
	response, _ := dnsmsg.Unpack(raw)
	require.Equal(r.t, query.Id, response.Id)
	return response
}

// withAddresses returns a response with n addresses.
func withAddresses(query *dns.Msg, n int) *dns.Msg {
	response := new(dns.Msg).SetReply(query)
	response.Compress = true
	for i := range n {
		header := dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300}
		response.Answer = append(response.Answer, &dns.A{Hdr: header, A: net.IPv4(192, 0, byte(i>>8), byte(i))})
	}
	return response
}

func working(_ string, query *dns.Msg) []byte { return pack(withAddresses(query, 1)) }

func pack(m *dns.Msg) []byte {
	raw, err := m.Pack()
	if err != nil {
		panic(err)
	}
	return raw
}
