package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/ipam/network"
)

// TestDNSClients checks who can look up a container's name, and whose queries are forwarded.
func TestDNSClients(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	onBridge := func(bridge, port, own, client string) *lab.Namespace {
		ns := g.host.container(bridge)
		require.NoError(t, g.Do(func() error {
			_, err := device.EnsureBridge(device.Bridge{Name: bridge})
			require.NoError(t, err)
			_, err = device.Attach(t.Context(), device.Attachment{
				Bridge: bridge, HostName: port, NetNS: ns.Path(), Addresses: []netip.Prefix{netip.MustParsePrefix(client + "/24")},
			})
			return err
		}))
		addAddress(t, g.Namespace, bridge, netip.MustParseAddr(own), 24)
		return ns
	}
	g.args = slices.DeleteFunc(g.args, func(arg string) bool { return arg == "--no-dns" })
	g.start("--mode", "bridge", "--dns-listen-address", "0.0.0.0:53", "--resolv-conf", "/dev/null", "--dns-allow", "192.168.60.0/24")
	own, addr := g.connect()
	g.attach(api.AttachRequest{NetNS: g.host.container("db").Path(), ID: "db", Names: []string{"db"}})
	local := onBridge("br-local", "to-local", "198.51.100.1", "198.51.100.2")

	// A bridge leads to a LAN if it holds a network card, or has the default route.
	hotel := onBridge("br-hotel", "eth7", "192.168.50.1", "192.168.50.2")
	office := onBridge("br-office", "eth8", "192.168.60.1", "192.168.60.2")
	inRange := onBridge("br-overlap", "eth9", "10.47.1.1", "10.47.1.2")
	uplink := onBridge("vmbr0", "to-vmbr0", "203.0.113.1", "203.0.113.2")
	require.NoError(t, g.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: []byte{203, 0, 113, 254}}) }))

	// The daemon learns of changes from notifications. Wait for the last address, and then for the route.
	waitFor(t, func() bool {
		return lookUpFrom(t, g.Namespace, "203.0.113.1:53", "db.weave.local.").Rcode == dns.RcodeSuccess &&
			lookUpFrom(t, uplink, "203.0.113.1:53", "db.weave.local.").Rcode == dns.RcodeRefused
	})

	reverse, err := dns.ReverseAddr(addr.Next().String())
	require.NoError(t, err)
	for _, c := range []struct {
		from    *lab.Namespace
		server  string
		refused bool
	}{
		{g.container, own.String(), false}, {g.Namespace, "192.0.2.1", false}, {g.Namespace, "203.0.113.1", false}, {local, "198.51.100.1", false},
		{g.server.Namespace, "192.0.2.1", true}, {uplink, "203.0.113.1", true},
		{office, "192.168.60.1", false}, {inRange, "10.47.1.1", true}, {hotel, "192.168.50.1", true},
	} {
		for _, network := range []string{"udp", "tcp"} {
			conn, err := c.from.DialContext(t.Context(), network, c.server+":53")
			require.NoError(t, err)
			for name, kind := range map[string]uint16{"db.weave.local.": dns.TypeA, reverse: dns.TypePTR} {
				msg, _, err := (&dns.Client{Timeout: waitAtMost}).ExchangeWithConn(new(dns.Msg).SetQuestion(name, kind), &dns.Conn{Conn: conn})
				require.NoError(t, err)
				require.Equal(t, c.refused, msg.Rcode == dns.RcodeRefused, "%s asks for %s", c.from.Name(), name)
				require.True(t, kind != dns.TypeA || c.refused == (len(msg.Answer) == 0))
			}
			require.NoError(t, conn.Close())
		}

		outside := lookUpFrom(t, c.from, c.server+":53", "example.com.")
		require.Equal(t, c.refused, outside.Rcode == dns.RcodeRefused, "%s asks for an outside name", c.from.Name())
	}

	g.awaitOutput("dns-client-refused: the DNS server has refused 192.168.50.2", "status", "problems")
	require.Contains(t, g.says("status", "problems"), "add its subnet to --dns-allow")
}

// lookUpFrom sends a query for a name's IPv4 addresses from a namespace.
func lookUpFrom(t *testing.T, from *lab.Namespace, server, name string) *dns.Msg {
	conn, err := from.DialContext(t.Context(), "udp", server)
	require.NoError(t, err)
	defer conn.Close()
	msg, _, err := (&dns.Client{Timeout: waitAtMost}).ExchangeWithConn(new(dns.Msg).SetQuestion(name, dns.TypeA), &dns.Conn{Conn: conn})
	require.NoError(t, err)
	return msg
}

// TestDNSCache checks that the members of a network share cached responses with each other, but not
// with other networks or with the host.
func TestDNSCache(t *testing.T) {
	t.Parallel()
	for size, want := range map[string][]byte{"10000": {1, 1, 2, 3, 3, 4}, "0": {1, 2, 3, 4, 5, 6}} {
		t.Run(size, func(t *testing.T) {
			t.Parallel()
			h := newServer(t)
			var conn net.PacketConn
			require.NoError(t, h.Do(func() (err error) {
				conn, err = net.ListenPacket("udp", "127.0.0.1:5300")
				return err
			}))
			defer conn.Close()
			var asked atomic.Int32 // the upstream numbers its responses in the address
			go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
				response, hdr := new(dns.Msg).SetReply(query), dns.RR_Header{Name: "example.com.", Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 300}
				response.Answer = []dns.RR{&dns.A{Hdr: hdr, A: net.IP{192, 0, 2, byte(asked.Add(1))}}}
				_ = w.WriteMsg(response)
			}))
			resolvConf := filepath.Join(h.dir, "resolv.conf")
			require.NoError(t, os.WriteFile(resolvConf, []byte("nameserver 127.0.0.1:5300\n"), 0o600))
			h.start("--mode", "bridge", "--expose", "--dns-listen-address", "0.0.0.0:53", "--resolv-conf", resolvConf, "--dns-cache-size", size)
			for _, name := range []string{"shop", "bank"} {
				_, err := h.client().CreateNetwork(t.Context(), network.Network{Name: name})
				require.NoError(t, err)
			}
			clients, servers := []*lab.Namespace{}, []string{}
			for i, joined := range []string{"shop", "shop", "bank", "", ""} {
				ns := h.container(fmt.Sprint("c", i))
				att := h.attach(api.AttachRequest{NetNS: ns.Path(), Network: joined, Resolver: true})
				require.True(t, att.Resolver.IsValid())
				clients, servers = append(clients, ns), append(servers, att.Resolver.String()+":53")
			}
			clients, servers = append(clients, h.Namespace), append(servers, "127.0.0.1:53")
			var got []byte
			for i, client := range clients {
				answer := lookUpFrom(t, client, servers[i], "example.com.").Answer
				require.Len(t, answer, 1)
				got = append(got, answer[0].(*dns.A).A.To4()[3])
			}
			require.Equal(t, want, got)
			require.EqualValues(t, len(want)-int(asked.Load()), h.report().DNS.Server.CacheHits)
		})
	}
}
