package dnsserver

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	names "github.com/overweave/overweave/dns"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience is how long a test waits for an event.
const patience = time.Minute

// newZone makes the table of names of the vectors.
func newZone(t testing.TB) *names.Table {
	table, err := names.New(names.Config{})
	require.NoError(t, err)
	add := func(name, addr string) {
		require.NoError(t, table.Register(name+".weave.local", "c", netip.MustParseAddr(addr)))
	}
	add("one", "10.32.0.1")
	add("alias", "10.32.0.1")
	add("Mixed", "10.32.0.2")
	add("sub.zone", "10.32.0.3")
	add("two", "10.41.0.1")
	add("two", "10.41.0.2")
	for i := range 100 {
		add("many", fmt.Sprintf("10.40.0.%d", i))
	}
	return table
}

// start runs a server on loopback until the test ends.
func start(t testing.TB, c Config) *Server {
	s := newServer(t, c)
	run(t, s)
	return s
}

// newServer returns a server without a cache unless c sets a size, so that every query reaches the upstreams.
func newServer(t testing.TB, c Config) *Server {
	c.CacheSize = cmp.Or(c.CacheSize, -1)
	if c.Sockets == nil {
		c.Sockets = listenLoopback(t)
	}
	if c.Zone == nil {
		c.Zone = newZone(t)
	}
	s, err := New(c)
	require.NoError(t, err)
	return s
}

func run(t testing.TB, s *Server) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-done)
	})
}

func listenLoopback(t testing.TB) *Sockets {
	s, err := Listen("127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// closedPort returns an address of this test that refuses queries. Its socket receives only from another address.
func closedPort(t testing.TB) netip.AddrPort {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(newUpstream(t, "127.0.0.1:0", silent).addr))
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

func upstreams(addrs ...netip.AddrPort) func() []netip.AddrPort {
	return func() []netip.AddrPort { return addrs }
}

// ask sends raw to a server and returns its answer, or nil if none came before the deadline.
func ask(t testing.TB, network string, server netip.AddrPort, raw []byte, wait time.Duration) []byte {
	conn, err := net.Dial(network, server.String())
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(wait)))
	if network == "tcp" {
		require.NoError(t, writeMessage(conn, raw))
		msg, err := readMessage(conn)
		if err != nil {
			return nil
		}
		return msg
	}
	_, err = conn.Write(raw)
	require.NoError(t, err)
	buf := make([]byte, dns.MaxMsgSize)
	n, err := conn.Read(buf)
	if err != nil {
		return nil
	}
	return buf[:n]
}

// resolve asks one question and returns the answer.
func resolve(t testing.TB, network string, server netip.AddrPort, name string, qtype uint16) *dns.Msg {
	return send(t, network, server, question(name, qtype))
}

func send(t testing.TB, network string, server netip.AddrPort, query *dns.Msg) *dns.Msg {
	raw, err := query.Pack()
	require.NoError(t, err)
	answer := ask(t, network, server, raw, patience)
	require.NotNil(t, answer, "no answer")
	msg := new(dns.Msg)
	require.NoError(t, msg.Unpack(answer))
	require.Equal(t, query.Id, msg.Id)
	return msg
}

// query handles a query as the server's sockets do, and waits for the response.
func (s *Server) query(ctx context.Context, raw []byte, network string, client netip.Addr) []byte {
	response, forward := s.reply(raw, network, client, false)
	if forward == nil {
		return response
	}
	responses := make(chan []byte, 1)
	s.dispatch(ctx, forward, func(response []byte) { responses <- response })
	return <-responses
}

func (q *quota) taken() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.slots.root.weight
}

func question(name string, qtype uint16) *dns.Msg { return new(dns.Msg).SetQuestion(name, qtype) }

// upstream answers over UDP and TCP with what do returns for a query, which may be nothing.
type upstream struct {
	addr netip.AddrPort
	seen chan []byte // the queries, as they came
}

func newUpstream(t testing.TB, addr string, do func(raw []byte) [][]byte) *upstream {
	s, err := Listen(addr)
	require.NoError(t, err)
	u := &upstream{addr: s.Addr(), seen: make(chan []byte, 1000)}
	t.Cleanup(func() { _ = s.Close() })
	go func() {
		buf := make([]byte, dns.MaxMsgSize)
		for {
			n, from, err := s.udp.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			raw := append([]byte(nil), buf[:n]...)
			u.seen <- raw
			for _, answer := range do(raw) {
				_, _ = s.udp.WriteToUDPAddrPort(answer, from)
			}
		}
	}()
	go func() {
		for {
			conn, err := s.tcp.Accept()
			if err != nil {
				return
			}
			go u.serve(conn, do)
		}
	}()
	return u
}

// serve answers one query and waits for the other end to close.
func (u *upstream) serve(conn net.Conn, do func(raw []byte) [][]byte) {
	defer conn.Close()
	raw, err := readMessage(conn)
	if err != nil {
		return
	}
	u.seen <- raw
	for _, answer := range do(raw) {
		_ = writeMessage(conn, answer)
	}
	_, _ = io.Copy(io.Discard, conn)
}

// silent is an upstream's way to answer nothing.
func silent([]byte) [][]byte { return nil }

// known is the upstream of the vectors.
func known(raw []byte) [][]byte {
	query := new(dns.Msg)
	if query.Unpack(raw) != nil {
		return nil
	}
	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	hdr := dns.RR_Header{Name: query.Question[0].Name, Rrtype: query.Question[0].Qtype, Class: dns.ClassINET, Ttl: 300}
	switch query.Question[0].Name {
	case "www.example.com.":
		reply.Answer = []dns.RR{&dns.A{Hdr: hdr, A: net.IPv4(192, 0, 2, 1)}}
	case "9.2.0.192.in-addr.arpa.":
		reply.Answer = []dns.RR{&dns.PTR{Hdr: hdr, Ptr: "up.example.com."}}
	case "fail.example.com.":
		reply.Rcode = dns.RcodeServerFailure
	case "trunc.example.com.":
		reply.Truncated = true
	case "large.example.com.":
		for i := range 60 {
			reply.Answer = append(reply.Answer, &dns.A{Hdr: hdr, A: net.IPv4(192, 0, 2, byte(i))})
		}
	default:
		reply.Rcode = dns.RcodeNameError
	}
	answer, err := reply.Pack()
	if err != nil {
		return nil
	}
	return [][]byte{answer}
}

func idOf(raw []byte) uint16 { return binary.BigEndian.Uint16(raw) }
