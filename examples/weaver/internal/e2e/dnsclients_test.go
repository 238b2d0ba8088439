package e2e

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/lab"
)

// TestDNSClients checks who can look up a container's name. All clients have public addresses.
func TestDNSClients(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	onBridge := func(bridge, own, client string) *lab.Namespace {
		ns := g.host.container(bridge)
		require.NoError(t, g.Do(func() error {
			_, err := device.EnsureBridge(device.Bridge{Name: bridge})
			require.NoError(t, err)
			_, err = device.Attach(t.Context(), device.Attachment{
				Bridge: bridge, HostName: "to-" + bridge, NetNS: ns.Path(), Addresses: []netip.Prefix{netip.MustParsePrefix(client + "/24")},
			})
			return err
		}))
		addAddress(t, g.Namespace, bridge, netip.MustParseAddr(own), 24)
		return ns
	}
	g.args = slices.DeleteFunc(g.args, func(arg string) bool { return arg == "--no-dns" })
	g.start("--mode", "bridge", "--dns-listen-address", "0.0.0.0:53", "--resolv-conf", "/dev/null")
	own, addr := g.connect()
	g.attach(api.AttachRequest{NetNS: g.host.container("db").Path(), ID: "db", Names: []string{"db"}})
	local, uplink := onBridge("br-local", "198.51.100.1", "198.51.100.2"), onBridge("vmbr0", "203.0.113.1", "203.0.113.2")
	require.NoError(t, g.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: []byte{203, 0, 113, 254}}) }))

	reverse, err := dns.ReverseAddr(addr.Next().String())
	require.NoError(t, err)
	for _, c := range []struct {
		from    *lab.Namespace
		server  string
		refused bool
	}{
		{g.container, own.String(), false}, {g.Namespace, "192.0.2.1", false}, {g.Namespace, "203.0.113.1", false}, {local, "198.51.100.1", false},
		{g.server.Namespace, "192.0.2.1", true}, {uplink, "203.0.113.1", true},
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
	}
}
