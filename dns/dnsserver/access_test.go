package dnsserver

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// replyTo handles a query as if it had arrived over the server's sockets. It returns nil if the server
// would forward the query.
func replyTo(t *testing.T, s *Server, client, name string, qtype uint16) *dns.Msg {
	raw, err := question(name, qtype).Pack()
	require.NoError(t, err)

	addr := netip.MustParseAddr(client)
	raw, e := s.reply(raw, "udp", addr, s.access.isStranger(addr, s.sockets))
	if e != nil && e.early {
		raw, _ = s.awaitZone(t.Context(), e)
	}
	if raw == nil {
		return nil
	}

	response := new(dns.Msg)
	require.NoError(t, response.Unpack(raw))
	return response
}

// listenOn is like listenLoopback for any address.
func listenOn(t *testing.T, addr string) *Sockets {
	s, err := Listen(addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// setHostAddrs replaces the addresses of the machine that runs the test.
func setHostAddrs(a *access, addr string) {
	a.host.read = time.Now().Add(time.Hour)
	a.host.addrs = map[netip.Addr]bool{netip.MustParseAddr(addr): true}
}

func TestWhoIsAStranger(t *testing.T) {
	a := access{inRange: netip.MustParsePrefix("10.32.0.0/12").Contains}
	setHostAddrs(&a, "192.0.2.1")
	wildcard, specific := listenOn(t, ":0"), listenLoopback(t)

	for want, clients := range map[bool]string{
		false: "127.0.0.1 127.1.2.3 ::1 10.32.0.1 192.0.2.1",
		true:  "10.0.0.1 172.31.0.1 192.168.0.1 fd00::1 169.254.0.1 fe80::1 192.0.2.2 172.32.0.1 100.64.0.1 2001:db8::1 64:ff9b::a00:1 0.0.0.0 ::",
	} {
		for client := range strings.FieldsSeq(clients) {
			require.Equal(t, want, a.isStranger(netip.MustParseAddr(client), wildcard), client)
			require.False(t, a.isStranger(netip.MustParseAddr(client), specific), client)
		}
	}
}

func TestAccessDefaults(t *testing.T) {
	const member, lan, public = "10.32.0.9", "192.168.1.9", "203.0.113.1"
	listed := []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")}
	all := func(netip.Addr) bool { return true }
	nobody := func(netip.Addr) bool { return false }

	for _, test := range []struct {
		listen, client string
		config         Config
		zone, forward  bool
	}{
		{":0", member, Config{}, true, true},
		{":0", lan, Config{}, false, false},
		{":0", public, Config{}, false, false},
		{":0", lan, Config{AllowClient: all}, true, true},
		{"127.0.0.1:0", lan, Config{AllowClient: nobody}, false, false},
		{"127.0.0.1:0", lan, Config{AllowClient: nobody, AllowZone: all}, true, false},
		{"127.0.0.1:0", public, Config{AllowClient: nobody, Allow: listed}, true, true},
		{"0.0.0.0:0", member, Config{}, true, true},
		{"0.0.0.0:0", public, Config{}, false, false},
		{"0.0.0.0:0", public, Config{Allow: listed}, true, true},
		{"[::]:0", public, Config{}, false, false},
		{"[::ffff:0.0.0.0]:0", public, Config{}, false, false},
		{"[::]:0", public, Config{Allow: []netip.Prefix{}}, false, false},
		{":0", public, Config{AllowZone: all}, true, false},
		{":0", member, Config{AllowZone: nobody}, true, true},
		{":0", public, Config{Allow: listed}, true, true},
		{":0", "198.51.100.1", Config{Allow: listed}, false, false},
		{":0", member, Config{Allow: listed}, true, false},
		{":0", member, Config{Allow: listed, AllowZone: nobody}, false, false},
		{"127.0.0.1:0", public, Config{}, true, true},
		{"127.0.0.1:0", public, Config{AllowZone: nobody}, true, true},
		{"127.0.0.1:0", public, Config{Allow: []netip.Prefix{}}, true, false},
	} {
		test.config.Sockets = listenOn(t, test.listen)
		test.config.Ranges = []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}
		s := newServer(t, test.config)
		setHostAddrs(&s.access, "192.0.2.1")

		for _, name := range []string{"one.weave.local.", "missing.weave.local.", "one.", "1.0.32.10.in-addr.arpa."} {
			response := replyTo(t, s, test.client, name, dns.TypeA)
			require.Equal(t, test.zone, response.Rcode != dns.RcodeRefused, "%s in %+v", name, test)
		}
		require.Equal(t, test.forward, replyTo(t, s, test.client, "www.example.com.", dns.TypeA) == nil, "%+v", test)
	}
}

func TestStrangerIsRefusedAfterWaiting(t *testing.T) {
	sockets := listenOn(t, ":0")
	synctest.Test(t, func(t *testing.T) {
		// With Partial, a query that has waited for the zone in vain is forwarded.
		zone := &loadingZone{Table: newZone(t)}
		s := newServer(t, Config{Sockets: sockets, Zone: zone, Partial: true, AllowZone: func(netip.Addr) bool { return true }})
		setHostAddrs(&s.access, "192.0.2.1")

		response := replyTo(t, s, "203.0.113.1", "missing.weave.local.", dns.TypeA)
		require.NotNil(t, response, "the query was forwarded")
		require.Equal(t, dns.RcodeRefused, response.Rcode)
	})
}

func TestFirstStrangerIsLogged(t *testing.T) {
	var log strings.Builder
	s := newServer(t, Config{Sockets: listenOn(t, ":0"), Log: slog.New(slog.NewTextHandler(&log, nil))})
	setHostAddrs(&s.access, "192.0.2.1")

	for range 3 {
		replyTo(t, s, "203.0.113.1", "one.weave.local.", dns.TypeA)
	}
	require.Equal(t, 1, strings.Count(log.String(), "203.0.113.1"))
	require.EqualValues(t, 3, s.Status().Denied)
}

func TestHostAddrsAreReadAgain(t *testing.T) {
	removed, now := netip.MustParseAddr("203.0.113.1"), time.Now()
	h := hostAddrs{read: now, addrs: map[netip.Addr]bool{removed: true}}

	require.True(t, h.contains(removed, now.Add(hostAddrsInterval-1)))
	require.False(t, h.contains(removed, now.Add(hostAddrsInterval)))
	require.True(t, h.contains(netip.MustParseAddr("127.0.0.1"), now.Add(hostAddrsInterval)))
}

func TestListenLikePackageNet(t *testing.T) {
	for addr, wildcard := range map[string]bool{":0": true, ":": true, "0.0.0.0:0": true, "[::]:0": true, "localhost:0": false} {
		sockets := listenOn(t, addr)
		require.Equal(t, wildcard, sockets.Addr().Addr().IsUnspecified(), addr)
		require.Equal(t, sockets.tcp.Addr().String(), sockets.udp.LocalAddr().String(), addr)
		start(t, Config{Sockets: sockets})

		at := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), sockets.Addr().Port())
		for _, network := range []string{"udp", "tcp"} {
			require.Len(t, resolve(t, network, at, "one.weave.local.", dns.TypeA).Answer, 1, addr)
			require.Equal(t, dns.RcodeNameError, resolve(t, network, at, "missing.weave.local.", dns.TypeA).Rcode, addr)
		}
	}
}
