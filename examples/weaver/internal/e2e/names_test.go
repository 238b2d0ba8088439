package e2e

import (
	"context"
	"net"
	"net/http"
	"slices"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// askDNS sends one query from a namespace, and returns nil if there is no response.
func askDNS(ctx context.Context, from *lab.Namespace, server, name string, qtype uint16) *dns.Msg {
	conn, err := from.DialContext(ctx, "udp", server)
	if err != nil {
		return nil
	}
	defer conn.Close()
	response, _, _ := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(name, qtype), &dns.Conn{Conn: conn})
	return response
}

func TestDNSBesideSystemResolver(t *testing.T) {
	t.Parallel()
	// Each case has its own host. A closed socket keeps its port while a parallel test is starting a process.
	h, occupied := newHost(t), newHost(t)
	for _, h := range []*host{h, occupied} {
		h.args = slices.DeleteFunc(h.args, func(arg string) bool { return arg == "--no-dns" })
	}
	everywhere, err := occupied.ListenPacket("udp4", ":53")
	require.NoError(t, err)
	defer everywhere.Close()
	occupied.fails("--dns-listen-address")
	stub, err := h.ListenPacket("udp4", "127.0.0.53:53")
	require.NoError(t, err)
	defer stub.Close()

	h.start("--ipalloc-init", "consensus=1", "--expose")
	c := h.container("c1")
	h.attach(api.AttachRequest{NetNS: c.Path(), Names: []string{"web", "*.apps.weave.local"}})
	resolves := func(from *lab.Namespace, server, name string) bool {
		r := askDNS(t.Context(), from, server, name, dns.TypeA)
		return r != nil && len(r.Answer) == 1
	}
	waitFor(t, func() bool { return h.report().DNS.Address != "" })
	overlay := h.report().DNS.Address
	waitFor(t, func() bool { return resolves(c, overlay, "web.weave.local.") })
	require.True(t, resolves(c, overlay, "shop.apps.weave.local."))
	unnamed, _ := dns.ReverseAddr(addresses(t, h, "weave")[0].Addr().String())
	require.Equal(t, dns.RcodeNameError, askDNS(t.Context(), c, overlay, unnamed, dns.TypePTR).Rcode)

	docker := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "docker0", Flags: net.FlagUp}}
	require.NoError(t, h.Do(func() error {
		if err := netlink.LinkAdd(docker); err != nil {
			return err
		}
		addr, _ := netlink.ParseAddr("172.17.0.1/16")
		return netlink.AddrAdd(docker, addr)
	}))
	waitFor(t, func() bool { return resolves(h.Namespace, "172.17.0.1:53", "web.weave.local.") })
	require.Equal(t, "172.17.0.1", get(t, h.socket(), "/dns-address"))
	require.NoError(t, h.Do(func() error { return netlink.LinkDel(docker) }))
	waitFor(t, func() bool { return h.report().DNS.Address == overlay })
}

func TestAddedNamesSurviveRestart(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	daemon := h.start()
	request := func(method, path string) {
		_, err := h.client().WeaveNet(t.Context(), method, path)
		require.NoError(t, err)
	}
	pid, kill := h.process()
	for id, netns := range map[string]string{"stays": h.container("c1").Path(), "reattached": h.container("c2").Path(), "exits": pid} {
		att := h.attach(api.AttachRequest{NetNS: netns, ID: id})
		request(http.MethodPut, "/name/"+id+"/"+att.Addresses[0].Addr().String()+"?fqdn="+id+".weave.local")
		if id == "reattached" {
			require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{NetNS: netns}))
			h.attach(api.AttachRequest{NetNS: netns, ID: id, Addresses: att.Addresses})
		}
	}
	for _, args := range [][]string{
		{"dns-add", "192.0.2.1", "--name", "*.apps.weave.local"},
		{"dns-add", "192.0.2.2", "--name", "removed"},
		{"dns-remove", "192.0.2.2", "--name", "REMOVED"},
	} {
		_, stderr, code := h.weaver(args...)
		require.Zero(t, code, stderr)
	}
	end(t, daemon, syscall.SIGKILL)
	before := len(h.devices())
	kill()
	waitFor(t, func() bool { return len(h.devices()) < before })

	end(t, h.start("--dns-domain", "mistyped.local."), syscall.SIGTERM)
	h.start()
	require.ElementsMatch(t, []string{"*.apps.weave.local. weave:extern", "stays.weave.local. stays"}, h.names())
}
