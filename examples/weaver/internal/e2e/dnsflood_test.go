package e2e

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/ipam/network"
)

// TestDNSFlood lets one network take all slots for forwarded queries, and checks that another network still
// resolves outside names.
func TestDNSFlood(t *testing.T) {
	t.Parallel()
	const slots, burst = 1024, 32
	h := newServer(t)
	var upstream net.PacketConn
	require.NoError(t, h.Do(func() (err error) {
		upstream, err = net.ListenPacket("udp", "127.0.0.1:5300")
		return err
	}))
	defer upstream.Close()
	go dns.ActivateAndServe(nil, upstream, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		if !strings.HasSuffix(query.Question[0].Name, ".down.") {
			_ = w.WriteMsg(new(dns.Msg).SetRcode(query, dns.RcodeNameError))
		}
	}))
	resolvConf := filepath.Join(h.dir, "resolv.conf")
	require.NoError(t, os.WriteFile(resolvConf, []byte("nameserver 127.0.0.1:5300\n"), 0o600))
	h.start("--mode", "bridge", "--dns-listen-address", "0.0.0.0:53", "--resolv-conf", resolvConf, "--dns-fallback-timeout", "10m")
	for _, name := range []string{"shop", "noisy"} {
		_, err := h.client().CreateNetwork(t.Context(), network.Network{Name: name})
		require.NoError(t, err)
	}
	join := func(ns *lab.Namespace, id, iface, joined string) (server string) {
		return h.attach(api.AttachRequest{NetNS: ns.Path(), ID: id, Interface: iface, Network: joined, Resolver: true}).Resolver.String() + ":53"
	}
	// flood sends one query more than the server may have in progress. The queries are the same, so that the
	// upstream's socket does not overflow.
	flood := func(ns *lab.Namespace, server string) {
		conn, err := ns.DialContext(t.Context(), "udp", server)
		require.NoError(t, err)
		defer conn.Close()
		for i := range slots + 1 {
			require.NoError(t, (&dns.Conn{Conn: conn}).WriteMsg(new(dns.Msg).SetQuestion("www.down.", dns.TypeA)))
			if i%burst == 0 {
				lookUpFrom(t, ns, server, "weave.local.") // the response shows that the server has read the burst
			}
		}
	}
	overloads := func() []problem.Problem {
		return slices.DeleteFunc(h.report().Problems, func(p problem.Problem) bool { return p.Code != problem.DNSOverloaded })
	}

	first := h.container("first")
	join(first, "first/a", "eth1", "noisy")
	flood(first, join(first, "first/b", "eth2", "shop"))
	require.Len(t, overloads(), 1)
	require.Contains(t, overloads()[0].Text, "first/a", "both interfaces are one workload")
	for i := range 2 {
		ns := h.container(fmt.Sprint("noisy", i))
		flood(ns, join(ns, fmt.Sprint("noisy", i), "", "noisy"))
	}

	shop := h.container("shop")
	server := join(shop, "shop", "", "shop")
	for i := range 20 {
		require.Equal(t, dns.RcodeNameError, lookUpFrom(t, shop, server, fmt.Sprintf("n%d.example.", i)).Rcode)
	}
	require.Len(t, overloads(), 1)
	require.Equal(t, "noisy", overloads()[0].Subject)
}
