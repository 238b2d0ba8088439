package dnsserver

import (
	"net"
	"net/netip"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// TestForwardLoop: two servers have each other as upstream. A query ends where it returns.
func TestForwardLoop(t *testing.T) {
	const timeout = 2 * time.Second // the query has to return before it, also on a busy machine
	a, b := listenLoopback(t), listenLoopback(t)
	sa := newServer(t, Config{Sockets: a, Upstreams: upstreams(b.Addr()), ForwardTimeout: timeout})
	sb := newServer(t, Config{Sockets: b, Upstreams: upstreams(a.Addr()), ForwardTimeout: timeout})
	for _, s := range []*Server{sa, sb} {
		s.forward.headStart = time.Hour // no query is repeated
		run(t, s)
	}
	for _, network := range []string{"udp", "tcp"} {
		before := sa.Status().Forwarded
		require.Equal(t, dns.RcodeServerFailure, resolve(t, network, a.Addr(), "loop.example.com.", dns.TypeA).Rcode)
		require.Equal(t, before+2, sa.Status().Forwarded, "the client's, and the same again")
	}
	require.Equal(t, uint64(2), sb.Status().Forwarded)
	require.Eventually(t, func() bool { return sa.waiting.taken()+sb.waiting.taken() == 0 }, patience, time.Millisecond)
	require.Empty(t, sa.forward.calls)
}

// TestForwardSharesCalls: many clients send the same query. The upstream gets it once, and each client gets the answer with
// its own ID.
func TestForwardSharesCalls(t *testing.T) {
	const clients = 20
	release := make(chan bool)
	up := newUpstream(t, "127.0.0.1:0", after(release, known))
	s := newServer(t, Config{Upstreams: upstreams(up.addr)})
	s.forward.headStart = time.Hour
	run(t, s)
	answers := make(chan *dns.Msg, clients)
	for range clients {
		go func() { answers <- resolve(t, "udp", s.sockets.Addr(), "www.example.com.", dns.TypeA) }()
	}
	require.Eventually(t, func() bool { return s.forward.waiting() == clients }, patience, time.Millisecond)
	require.Equal(t, clients, s.waiting.taken())
	close(release)
	for range clients {
		require.Len(t, (<-answers).Answer, 1)
	}
	<-up.seen
	require.Empty(t, up.seen)
	require.Len(t, resolve(t, "udp", s.sockets.Addr(), "www.example.com.", dns.TypeA).Answer, 1)
	require.Len(t, up.seen, 1, "asked anew")
}

// waiting counts the queries that wait for an answer of an upstream.
func (f *forwarder) waiting() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.calls {
		n += len(l.waiters)
	}
	return n
}

// TestForwardRepeatsQuery: a lost datagram is repeated.
func TestForwardRepeatsQuery(t *testing.T) {
	var count atomic.Int32
	up := newUpstream(t, "127.0.0.1:0", func(raw []byte) [][]byte {
		if count.Add(1) == 1 {
			return nil
		}
		return known(raw)
	})
	s := newServer(t, Config{Upstreams: upstreams(up.addr), ForwardTimeout: time.Hour})
	s.forward.headStart = 100 * time.Millisecond
	run(t, s)
	require.Len(t, resolve(t, "udp", s.sockets.Addr(), "www.example.com.", dns.TypeA).Answer, 1)
	require.Equal(t, <-up.seen, <-up.seen)
}

// TestForwardLimitPerClient: one client uses the whole limit; another is still served.
func TestForwardLimitPerClient(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only on Linux all of 127.0.0.0/8 is this host")
	}
	up := newUpstream(t, "127.0.0.1:0", func(raw []byte) [][]byte {
		if query := new(dns.Msg); query.Unpack(raw) != nil || query.Question[0].Name != "www.example.com." {
			return nil
		}
		return known(raw)
	})
	s := start(t, Config{Upstreams: upstreams(up.addr), MaxForwards: 8, MaxConns: 8, ForwardTimeout: time.Hour})
	greedy := net.Dialer{LocalAddr: &net.UDPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	conn, err := greedy.Dial("udp", s.sockets.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	raw, err := question("dead.example.net.", dns.TypeA).Pack()
	require.NoError(t, err)
	for range 20 {
		_, err = conn.Write(raw)
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return s.Status().Dropped == 12 }, patience, time.Millisecond)
	require.Equal(t, 8, s.waiting.taken())
	require.Len(t, resolve(t, "udp", s.sockets.Addr(), "www.example.com.", dns.TypeA).Answer, 1)

	greedy.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}
	for range 9 {
		conn, err := greedy.Dial("tcp", s.sockets.Addr().String())
		require.NoError(t, err)
		defer conn.Close()
	}
	require.Eventually(t, func() bool { return s.Status().Refused == 1 }, patience, time.Millisecond)
	require.Len(t, resolve(t, "tcp", s.sockets.Addr(), "www.example.com.", dns.TypeA).Answer, 1)
}

// TestAllow: names of the zone are answered to all clients, and other queries are forwarded for allowed ones only.
func TestAllow(t *testing.T) {
	up := newUpstream(t, "127.0.0.1:0", known)
	for _, c := range []struct {
		allow []netip.Prefix
		ok    bool
	}{
		{nil, true},
		{[]netip.Prefix{}, false},
		{[]netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("::/0")}, false},
		{[]netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8")}, true},
	} {
		s := start(t, Config{Upstreams: upstreams(up.addr), Allow: c.allow})
		for _, network := range []string{"udp", "tcp"} {
			require.Len(t, resolve(t, network, s.sockets.Addr(), "one.weave.local.", dns.TypeA).Answer, 1)
			msg := send(t, network, s.sockets.Addr(), question("www.example.com.", dns.TypeA).SetEdns0(4096, true))
			if c.ok {
				require.Len(t, msg.Answer, 1)
				continue
			}
			require.Equal(t, dns.RcodeRefused, msg.Rcode)
			require.True(t, msg.IsEdns0().Do())
		}
		if !c.ok {
			require.Equal(t, uint64(2), s.Status().Denied)
			require.Zero(t, s.Status().Forwarded)
		}
	}
}

// TestAllowZone checks that the response to a refused client does not reveal which names exist.
func TestAllowZone(t *testing.T) {
	loopback := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	for _, c := range []struct {
		allow    []netip.Prefix
		zone, ok bool
	}{{loopback, false, true}, {[]netip.Prefix{}, true, true}, {[]netip.Prefix{}, false, false}} {
		s := start(t, Config{Allow: c.allow, AllowZone: func(client netip.Addr) bool { return c.zone && client.IsLoopback() }})
		for _, network := range []string{"udp", "tcp"} {
			for _, name := range []string{"one.weave.local.", "one.", "missing.weave.local.", "weave.local."} {
				msg := send(t, network, s.sockets.Addr(), question(name, dns.TypeA))
				require.Equal(t, c.ok, msg.Rcode != dns.RcodeRefused, name)
				require.True(t, c.ok || len(msg.Answer)+len(msg.Ns) == 0, name)
			}
			require.Equal(t, c.ok, send(t, network, s.sockets.Addr(), new(dns.Msg)).Rcode != dns.RcodeRefused, "no question")
		}
	}
}

// TestClientOf: a client has the same address whichever socket and interface its packets arrive on.
func TestClientOf(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.1": "10.0.0.1", "::ffff:10.0.0.1": "10.0.0.1", "fe80::1%lo": "fe80::1", "fd00::1": "fd00::1",
	} {
		require.Equal(t, want, clientOf(netip.AddrPortFrom(netip.MustParseAddr(text), 7)).String())
	}
}
