package podmandns

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

var overlayServer, chosenServer, hostServer, downServer = ip("192.0.2.1"), ip("192.0.2.2"), ip("192.0.2.3"), ip("192.0.2.4")

func ip(text string) netip.Addr { return netip.MustParseAddr(text) }

// serve responds with the server's own address in a TXT record. The overlay's server denies the name "cache", and
// fails for "loading" and "bridged". The other servers return an outside address, except for "bridged".
// A zone transfer has three messages.
func serve(server netip.Addr) dns.HandlerFunc {
	return func(w dns.ResponseWriter, query *dns.Msg) {
		response, q := new(dns.Msg).SetReply(query), query.Question[0]
		response.Extra = []dns.RR{&dns.TXT{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeTXT}, Txt: []string{server.String()}}}
		record := &dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.IP{203, 0, 113, 1}}
		if q.Name == "bridged." {
			record.A = net.IP{192, 0, 2, 77}
		}
		if server == overlayServer {
			response.Rcode = map[string]int{"cache.": dns.RcodeNameError, "loading.": dns.RcodeServerFailure, "bridged.": dns.RcodeServerFailure}[q.Name]
		} else {
			response.Answer = []dns.RR{record}
		}
		for i := 0; i == 0 || q.Qtype == dns.TypeAXFR && i < 3; i++ {
			_ = w.WriteMsg(response)
		}
	}
}

// startRelay returns a function that connects to a server from a container with a relay.
func startRelay(t *testing.T, restricted bool) func(network string, server netip.Addr) *dns.Conn {
	l := labtest.New(t)
	container, err := l.Host("container")
	require.NoError(t, err)
	lan, err := l.Host("lan")
	require.NoError(t, err)
	link, err := l.Link(container, lan, lab.LinkConfig{A: netip.MustParsePrefix("192.0.2.100/24"), B: netip.MustParsePrefix("192.0.2.101/24")})
	require.NoError(t, err)
	for _, server := range []netip.Addr{overlayServer, chosenServer, hostServer, downServer} {
		require.NoError(t, lan.Do(func() error {
			device, err := netlink.LinkByName(link.Device(lan))
			if err != nil {
				return err
			}
			return netlink.AddrAdd(device, &netlink.Addr{IPNet: netlink.NewIPNet(server.AsSlice())})
		}))
		if server == downServer {
			continue
		}
		udp, err := lan.ListenPacket("udp", server.String()+":53")
		require.NoError(t, err)
		t.Cleanup(func() { udp.Close() })
		tcp, err := lan.Listen("tcp", server.String()+":53")
		require.NoError(t, err)
		t.Cleanup(func() { tcp.Close() })
		go func() { _ = dns.ActivateAndServe(nil, udp, serve(server)) }()
		go func() { _ = dns.ActivateAndServe(tcp, nil, serve(server)) }()
	}
	r := &rules{hostServers: []netip.Addr{hostServer}, confined: func() (netip.Addr, bool) { return overlayServer, restricted }}
	r.resolver.Store(&overlayServer)
	ns, err := namespace.Identify(container.Path())
	require.NoError(t, err)
	overlay := dnsrelay.Overlay{Domain: "weave.local.", InRange: netip.MustParsePrefix("10.32.0.0/12").Contains}
	relay, err := dnsrelay.Open(dnsrelay.Config{NetNS: ns, Overlay: overlay, Respond: r.respond})
	require.NoError(t, err)
	t.Cleanup(relay.Close)
	return func(network string, server netip.Addr) *dns.Conn {
		conn, err := container.DialContext(t.Context(), network, server.String()+":53")
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		return &dns.Conn{Conn: conn}
	}
}

// responder returns the server from which the next response comes, or zero for the relay's own SERVFAIL.
func responder(t *testing.T, conn *dns.Conn) netip.Addr {
	response, err := conn.ReadMsg()
	require.NoError(t, err)
	if len(response.Extra) == 0 {
		require.Equal(t, dns.RcodeServerFailure, response.Rcode)
		return netip.Addr{}
	}
	return ip(response.Extra[0].(*dns.TXT).Txt[0])
}

func TestRules(t *testing.T) {
	connect := startRelay(t, false)
	for _, c := range []struct {
		name           string
		qtype          uint16
		original, want netip.Addr // want is zero for SERVFAIL
	}{
		{"DB.Weave.Local.", dns.TypeA, chosenServer, overlayServer},
		{"db.", dns.TypeAAAA, chosenServer, overlayServer},
		{"7.0.32.10.in-addr.arpa.", dns.TypePTR, chosenServer, overlayServer},
		{"example.com.", dns.TypeA, hostServer, overlayServer},
		{"cache.", dns.TypeA, downServer, overlayServer},
		{"cache.", dns.TypeA, chosenServer, chosenServer},
		{"loading.", dns.TypeA, chosenServer, overlayServer},
		{"bridged.", dns.TypeA, chosenServer, chosenServer},
		{"com.", dns.TypeNS, chosenServer, chosenServer},
		{"7.0.89.10.in-addr.arpa.", dns.TypePTR, chosenServer, chosenServer},
		{"notweave.local.", dns.TypeA, chosenServer, chosenServer},
		{"example.com.", dns.TypeA, downServer, netip.Addr{}},
	} {
		for _, network := range []string{"udp", "tcp"} {
			conn := connect(network, c.original)
			for range 2 { // a client may keep its socket
				require.NoError(t, conn.WriteMsg(new(dns.Msg).SetQuestion(c.name, c.qtype)))
				require.Equal(t, c.want, responder(t, conn), "%s over %s", c.name, network)
			}
		}
	}
	conn := connect("tcp", hostServer)
	require.NoError(t, conn.WriteMsg(new(dns.Msg).SetAxfr("example.com.")))
	for range 3 {
		require.Equal(t, hostServer, responder(t, conn), "zone transfer")
	}
}

// TestRulesWhenConfined checks that a container with outbound access rules reaches no server but the node's resolver.
func TestRulesWhenConfined(t *testing.T) {
	conn := startRelay(t, true)("udp", chosenServer)
	for _, name := range []string{"example.com.", "cache."} {
		require.NoError(t, conn.WriteMsg(new(dns.Msg).SetQuestion(name, dns.TypeA)))
		require.Equal(t, overlayServer, responder(t, conn), name)
	}
}

func TestDefaultServers(t *testing.T) {
	require.Equal(t, []netip.Addr{hostServer, ip("fe80::1")}, defaultServers([]netip.Addr{ip("127.0.0.53"), hostServer, ip("fe80::1%eth0")}))
	require.Contains(t, defaultServers([]netip.Addr{ip("127.0.0.1")}), ip("8.8.8.8"))
}
