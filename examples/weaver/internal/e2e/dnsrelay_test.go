package e2e

import (
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
)

// TestDNSRelay uses the relay as Podman's plugin does. The containers' servers do not exist, so only the relay can respond.
func TestDNSRelay(t *testing.T) {
	t.Parallel()
	h := newDNSHost(t)
	h.start("--expose", "--ipv6")
	waitFor(t, func() bool { return len(h.report().Bridge.Addresses) == 2 })
	for name, routed := range map[string]bool{"routed": true, "internal": false} {
		c := h.container(name)
		att := h.attach(api.AttachRequest{NetNS: c.Path(), Names: []string{name}, Resolver: true, FallbackRoute: routed})
		h.enableRelay(att.ID)
		for _, server := range []string{"198.51.100.53:53", "[2001:db8::53]:53"} {
			for _, network := range []string{"udp", "tcp"} {
				response, err := exchangeDNS(t, c, network, server, name+".weave.local.")
				require.NoError(t, err, "%s asks %s over %s", name, server, network)
				require.Len(t, response.Answer, 1)
			}
		}
		require.NotEmpty(t, udpSockets(t, c))
		require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: att.ID}))
		waitFor(t, func() bool { return len(udpSockets(t, c)) == 0 }) // they would keep the namespace alive
		var chains []string
		require.NoError(t, c.Do(func() (err error) {
			chains, err = nft.NewTable(nftables.TableFamilyINet, "overweave-dns-fallback", 0).Chains()
			return err
		}))
		require.Empty(t, chains)
	}
}

func (h *host) enableRelay(id string) {
	require.NoError(h.t, h.client().Call(h.t.Context(), http.MethodPost, "/podman/dns-relay", id, new(struct{})))
}

func exchangeDNS(t *testing.T, from *lab.Namespace, network, server, name string) (*dns.Msg, error) {
	conn, err := from.DialContext(t.Context(), network, server)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	response, _, err := (&dns.Client{Timeout: waitAtMost}).ExchangeWithConn(new(dns.Msg).SetQuestion(name, dns.TypeA), &dns.Conn{Conn: conn})
	return response, err
}

// serveLabel runs a name server whose responses have a TXT record with a label.
func serveLabel(t *testing.T, ns *lab.Namespace, addr, label string) (stop func()) {
	conn, err := ns.ListenPacket("udp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	go func() {
		_ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			response := new(dns.Msg).SetReply(query)
			response.Extra = []dns.RR{&dns.TXT{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeTXT}, Txt: []string{label}}}
			_ = w.WriteMsg(response)
		}))
	}()
	return func() { conn.Close() }
}

// TestDNSFallback follows the queries of containers that are in a LAN too, while there is no relay.
func TestDNSFallback(t *testing.T) {
	t.Parallel()
	l := labtest.New(t)
	h := addHost(t, l, "127.0.0.1")
	sw, err := l.Switch("lan")
	require.NoError(t, err)
	const lan4, lan6 = "192.0.2.53:53", "[2001:db8::53]:53"
	onLAN := func(name, suffix string) *lab.Namespace {
		c, err := l.Host(name)
		require.NoError(t, err)
		link, err := sw.Join(c, netip.MustParsePrefix("192.0.2."+suffix+"/24"))
		require.NoError(t, err)
		addAddress(t, c.Namespace, link.Device(c), netip.MustParseAddr("2001:db8::"+suffix), 64)
		require.NoError(t, c.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("1"), 0) }))
		return c.Namespace
	}
	lan, c, exit, plain := onLAN("server", "53"), onLAN("c", "2"), onLAN("exit", "3"), h.container("plain")
	serveLabel(t, lan, lan4, "lan")
	serveLabel(t, lan, lan6, "lan")
	// responder returns the label of the server that responds, or "refused", or the response code of the daemon.
	responder := func(from *lab.Namespace, server string) string {
		t.Helper()
		response, err := exchangeDNS(t, from, "udp", server, "example.com.")
		if err != nil {
			require.ErrorIs(t, err, syscall.ECONNREFUSED)
			return "refused"
		} else if len(response.Extra) == 0 {
			return dns.RcodeToString[response.Rcode]
		}
		return response.Extra[0].(*dns.TXT).Txt[0]
	}

	h.setResolvConf("nameserver 198.51.100.1\n")
	flags := []string{"--no-dns=false", "--ipalloc-init", "consensus=1", "--resolv-conf", os.DevNull, "--expose"}
	daemon := h.start(flags...)
	_, err = h.client().CreateNetwork(t.Context(), network.Network{Name: "shop"})
	require.NoError(t, err)
	h.awaitExposed()
	attach := func(r api.AttachRequest) api.Attachment {
		r.Resolver, r.FallbackRoute = true, true
		att := h.attach(r)
		h.enableRelay(att.ID)
		return att
	}
	first := attach(api.AttachRequest{ID: "first", NetNS: c.Path(), Interface: "first"})
	second := attach(api.AttachRequest{ID: "second", NetNS: c.Path(), Interface: "second", Network: "shop"})
	attach(api.AttachRequest{NetNS: exit.Path(), Routes: "exit"})
	attach(api.AttachRequest{ID: "plain", NetNS: plain.Path()})
	require.Equal(t, "lan", responder(c, lan4))
	require.Equal(t, "lan", responder(c, lan6))
	require.Equal(t, "SERVFAIL", responder(plain, lan6), "the container has no IPv6 address")

	t.Log("queries fail when the daemon has been down for longer than the lease of the relays")
	require.NoError(t, daemon.Process.Kill())
	<-h.ended
	require.NoError(t, h.Do(func() error { // as if a minute had passed
		_, err := nft.NewTable(nftables.TableFamilyINet, "overweave-hold-weave", 0).Remove()
		return err
	}))
	for _, ns := range []*lab.Namespace{c, plain, exit} {
		endRelayLease(t, ns)
	}
	for _, from := range []*lab.Namespace{c, plain} {
		require.Equal(t, "refused", responder(from, lan4))
		require.Equal(t, "refused", responder(from, lan6))
	}
	_, err = exchangeDNS(t, c, "tcp", lan4, "example.com.")
	require.ErrorIs(t, err, syscall.ECONNREFUSED)

	t.Log("a server at the daemon's address gets them, except from the client of an exit gateway")
	stopFirst := serveLabel(t, h.Namespace, first.Resolver.String()+":53", "first")
	stopSecond := serveLabel(t, h.Namespace, second.Resolver.String()+":53", "second")
	require.Equal(t, "first", responder(c, lan4))
	require.Equal(t, "first", responder(plain, lan4))
	require.NoError(t, exit.Do(func() error { // there is no gateway, so a public server needs its own route
		return netlink.RouteAdd(&netlink.Route{Dst: netlink.NewIPNet(net.IP{198, 51, 100, 1}), Gw: net.IP{192, 0, 2, 53}})
	}))
	require.Equal(t, "refused", responder(exit, "198.51.100.1:53"))

	t.Log("the rules lose their effect when a plugin deletes the interfaces")
	for _, step := range []struct{ iface, want string }{{"first", "second"}, {"second", "lan"}} {
		require.NoError(t, c.Do(func() error { return netlink.LinkDel(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: step.iface}}) }))
		require.Equal(t, step.want, responder(c, lan4))
	}
	require.Equal(t, "lan", responder(c, lan6))
	stopFirst()
	stopSecond()

	t.Log("the daemon still takes the place of the host's former server")
	serveLabel(t, h.Namespace, "127.0.0.99:53", "new")
	h.setResolvConf("nameserver 198.51.100.2\n")
	upstream := filepath.Join(h.dir, "upstream.conf")
	require.NoError(t, os.WriteFile(upstream, []byte("nameserver 127.0.0.99\n"), 0o644))
	h.start(append(flags, "--resolv-conf", upstream)...)
	waitFor(t, func() bool { return len(udpSockets(t, plain)) > 0 })
	h.enableRelay("plain") // waits until the relay has started
	require.Equal(t, "new", responder(plain, "198.51.100.1:53"))
	require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "plain"})) // as podman network reload does
	attach(api.AttachRequest{ID: "plain", NetNS: plain.Path()})
	require.Equal(t, "new", responder(plain, "198.51.100.1:53"))
}

// endRelayLease saves the wait for the end of the lease of a DNS relay.
func endRelayLease(t *testing.T, ns *lab.Namespace) {
	require.NoError(t, ns.Do(func() error {
		return nft.Do(0, func(c *nftables.Conn) error {
			c.FlushSet(&nftables.Set{Table: &nftables.Table{Family: nftables.TableFamilyINet, Name: "overweave-dns-relay"}, Name: "lease"})
			return nil
		})
	}))
}

func udpSockets(t *testing.T, ns *lab.Namespace) []string {
	var table []byte
	require.NoError(t, ns.Do(func() (err error) { table, err = os.ReadFile("/proc/thread-self/net/udp"); return err }))
	return strings.Split(strings.TrimSpace(string(table)), "\n")[1:]
}
